#!/bin/sh
# Unpacks the source of $1, which is PACKAGE=VERSION, into the new directory $2. Uses package lists
# of its own, so that apt's configuration stays as it is. Exits with 3 if apt has no such source.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
cd "$work"
mkdir -p lists/partial sources tree
for file in sources.list sources.list.d/debian.sources sources.list.d/pgdg.list \
    sources.list.d/pgdg.sources; do
    [ -f "/etc/apt/$file" ] || continue
    sed '/^deb-src /d; s/^deb /deb-src /; s/^Types:.*/Types: deb-src/' "/etc/apt/$file" \
        > "sources/${file##*/}"
done

own_apt() {
    apt-get -qq -o Dir::Etc::SourceList=/dev/null -o "Dir::Etc::SourceParts=$work/sources" \
        -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work" "$@"
}

own_apt update --error-on=any
own_apt source --print-uris "$1" > /dev/null || exit 3
own_apt source --download-only "$1"
tar -xf ./*.orig.tar.bz2 -C tree --strip-components 1 --no-same-owner
chmod -R a+rX tree
mv -T tree "$2"
