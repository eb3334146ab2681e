#!/bin/sh
# Unpacks Debian's PostgreSQL of the major version $1 into the new directory $2, with the libraries of
# the suite sid. Takes it from sid, or else from experimental, which has release candidates. Installs
# nothing, and uses package lists of its own. Exits with 3 if this host's mirror has no such package.
set -eu
server=postgresql-$1
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
[ -n "$mirror" ] && [ -f "$keyring" ] || exit 3

work=$(mktemp -d "$2.XXXXXX")
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
cd "$work"
mkdir -p lists/partial archives/partial none tree
touch status preferences
for suite in sid experimental; do
    echo "deb [signed-by=$keyring] $mirror $suite main"
done > sources.list

own_apt() {
    apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=$work/none" \
        -o "Dir::Etc::Preferences=$work/preferences" -o "Dir::Etc::PreferencesParts=$work/none" \
        -o "Dir::State::Lists=$work/lists" -o "Dir::State::status=$work/status" \
        -o "Dir::Cache=$work" -o APT::Install-Recommends=false "$@"
}

own_apt update --error-on=any || exit 3
if ! own_apt install --simulate "$server/sid" > /dev/null 2>&1; then
    printf 'Package: src:%s\nPin: release a=experimental\nPin-Priority: 990\n' "$server" > preferences
    own_apt install --simulate "$server" > /dev/null || exit 3
fi
own_apt install -y --download-only "$server"
for package in archives/*.deb; do
    dpkg-deb --extract "$package" tree
done

# The programs need a newer C library than this host's, and so its loader too.
loader=$(patchelf --print-interpreter "tree/usr/lib/postgresql/$1/bin/postgres")
libraries=$2/$(cd tree && dirname usr/lib/*/libc.so.6)
for program in "tree/usr/lib/postgresql/$1/bin"/*; do
    patchelf --set-interpreter "$libraries/${loader##*/}" --force-rpath --set-rpath "$libraries" "$program"
done
chmod -R a+rX tree
mv -T tree "$2"
