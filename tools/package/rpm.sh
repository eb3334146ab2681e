#!/usr/bin/env bash
# Installs the RPM into an empty root, runs its program on the glibc of Red Hat 9, and then upgrades
# and removes the package, with a systemctl that only notes its arguments.
#
#   micromamba create --prefix DIR --channel conda-forge sysroot_linux-64=2.34 libgcc
#   tools/package/rpm.sh target/package/quorate-*.x86_64.rpm DIR
#
# Needs root, and Debian's rpm and busybox-static.
set -euo pipefail
# shellcheck source=tools/package/checks.sh
source "$(dirname "$0")/checks.sh"
package=$(realpath "${1:?name the RPM}")
libraries=$(realpath "${2:?name the directory of micromamba}")
root=$(mktemp -d)
trap 'rm -rf --one-file-system "$root"' EXIT
# No package provides the libraries and the shell here.
in_root() { rpm --root "$root" --dbpath /var/lib/rpm --nodeps "$@"; }

echo "An empty root takes the package."
in_root --install --noscripts "$package"
in_root --verify quorate
rpm --query --package --requires "$package" | grep -Fx 'libc.so.6(GLIBC_2.34)(64bit)'

echo "The program runs on glibc 2.34."
mkdir -p "$root"/{bin,lib64,run/systemd/system,tmp,var/lib/quorate}
cp -L "$libraries"/x86_64-conda-linux-gnu/sysroot/lib64/{ld-linux-x86-64.so.2,libc.so.6,libm.so.6} "$root/lib64"
# conda-forge's libgcc, because Debian's needs a newer glibc.
cp -L "$libraries/lib/libgcc_s.so.1" "$root/lib64"
chroot "$root" /lib64/ld-linux-x86-64.so.2 --version | grep -F 'version 2.34'
chroot "$root" /usr/bin/quorate --version

echo "An upgrade restarts nothing."
for program in sh rm; do
    cp "$(command -v busybox)" "$root/bin/$program"
done
printf '#!/bin/sh\necho "$*" >> /calls\n' > "$root/usr/bin/systemctl"
chmod +x "$root/usr/bin/systemctl"
in_root --upgrade --force "$package" | grep 'the former version still runs'
if grep -E 'start|stop' "$root/calls"; then
    fail "the upgrade has touched the service"
fi

echo "A removal stops the node, and keeps its data."
touch "$root/var/lib/quorate/quorate.toml"
in_root --erase quorate | grep 'the data stays'
grep -x 'stop quorate.service' "$root/calls"
[ -e "$root/var/lib/quorate/quorate.toml" ] || fail "the node's directory has gone"
[ ! -e "$root/usr/bin/quorate" ] || fail "the program has stayed"
echo passed
