#!/usr/bin/env bash
# Builds the images for node.sh without a registry: the Containerfile on a Debian from debootstrap,
# and the process that holds a pod's namespaces.
#
#   cargo xtask package && tools/package/images.sh DIR
#
# Needs root, and Debian's debootstrap, buildah and busybox-static. BASE names a directory that
# debootstrap has filled already, PACKAGES another directory than target/package, and
# POSTGRES_VERSIONS the major versions.
set -euo pipefail
project=$(realpath "$(dirname "$0")/../..")
out=${1:?name the directory for the images}
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
build() { buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs "$@"; }

base=${BASE:-$work/base}
[ -d "$base" ] || debootstrap --variant=minbase bookworm "$base"
container=$(build from scratch)
build add --quiet "$container" "$base" /
build config --env PATH=/usr/sbin:/usr/bin:/sbin:/bin "$container"
build commit --quiet --rm "$container" localhost/base

mkdir -p "$out"
rm -f "$out/quorate.tar" "$out/pause.tar"
build bud --isolation chroot --pull-never --build-arg BASE=localhost/base --tag localhost/quorate:1 \
    --build-arg "POSTGRES_VERSIONS=${POSTGRES_VERSIONS:-}" \
    --file "$project/packaging/container/Containerfile" "${PACKAGES:-$project/target/package}"
build push --quiet localhost/quorate:1 "docker-archive:$out/quorate.tar:localhost/quorate:1"

container=$(build from scratch)
build add --quiet "$container" "$(command -v busybox)" /busybox
build config --entrypoint '["/busybox", "sleep", "inf"]' "$container"
build commit --quiet --rm "$container" "docker-archive:$out/pause.tar:localhost/pause:1"
