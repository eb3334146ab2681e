#!/usr/bin/env bash
# Runs the demo, with a failover, from the arm64 tar file under QEMU. PostgreSQL is the host's own.
#
#   tools/package/emulated.sh target/package/quorate-*-linux-arm64.tar.gz /usr/bin/qemu-aarch64
#
# Needs root, Linux 6.7 or newer, and Debian's libc6-arm64-cross and libgcc-s1-arm64-cross. Take QEMU
# 10 from Debian 13 or from Debian 12's backports: version 7.2 rejects PR_SET_CHILD_SUBREAPER, so no
# node starts.
set -euo pipefail
readonly SECONDS_OF_LOAD=60
# For binfmt_misc: an ELF header whose field e_machine, at byte 18, names AArch64.
readonly FORMAT=':arm64:M:18:\xb7\x00:'

if [ "${1:-}" = inside ]; then
    ip link set lo up
    # The demo starts its own program again, so the kernel must know the emulator. This user
    # namespace has its own list of formats.
    mount -t binfmt_misc formats /proc/sys/fs/binfmt_misc
    printf '%s\n' "$FORMAT:$PWD/qemu:F" > /proc/sys/fs/binfmt_misc/register
    export QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
    # PostgreSQL refuses to run as root.
    exec unshare --map-user postgres --map-group postgres \
        bin/quorate demo --hurt --seconds $SECONDS_OF_LOAD --dir data
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tar --extract --file "${1:?name the tar file for arm64}" --directory "$work" --strip-components 1
cp "${2:?name the program qemu-aarch64}" "$work/qemu"
cp "$0" "$work/emulated.sh"
chown postgres: "$work"
cd "$work"
readelf --file-header bin/quorate | grep AArch64
if ! setpriv --reuid postgres --regid postgres --clear-groups --reset-env \
    unshare --map-root-user --mount --net --pid --fork --kill-child --mount-proc \
    env PATH=/usr/sbin:/usr/bin ./emulated.sh inside; then
    tail --lines 20 data/n?.log >&2
    exit 1
fi
echo passed
