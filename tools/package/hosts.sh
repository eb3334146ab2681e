# shellcheck shell=bash
# Three Debian hosts with systemd, n1 to n3 at 10.0.0.1 to 10.0.0.3, for systemd.sh and ansible.sh.
# Source it with the arguments ROOT and PACKAGE: it runs the script again in namespaces of its own.

root=$(realpath "${1:?name the directory of debootstrap}")
package=$(realpath "${2:?name the Debian package}")
if [ "${3:-}" != inside ]; then
    exec unshare --mount --cgroup --pid --fork --kill-child --mount-proc "$0" "$root" "$package" inside
fi
# shellcheck source=tools/package/checks.sh
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"
work=$(mktemp -d)
mount -t tmpfs work "$work"
umount --recursive /sys/fs/cgroup
mount -t cgroup2 none /sys/fs/cgroup
groups=$(mktemp -d /sys/fs/cgroup/quorate-XXXX)
declare -A spawned

end() {
    if [ $? != 0 ] && [ -n "${spawned[n1]:-}" ]; then
        on n1 'journalctl --unit quorate --lines 20' >&2 || true
    fi
    echo 1 > "$groups/cgroup.kill"
    within 20 find "$groups" -depth -type d -delete
    umount --lazy "$work"
    rmdir "$work"
}
trap end EXIT

# on HOST COMMANDS
on() {
    nsenter --all --target "$(pgrep --parent "${spawned[$1]}" --exact systemd)" \
        env -i PATH=/usr/sbin:/usr/bin sh -ec "$2"
}

# has HOST COMMANDS PATTERN
has() { on "$1" "$2" | grep -E "$3"; }

layer() {
    mkdir "$work/$1" "$work/$1.upper" "$work/$1.work"
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$work/$1.upper,workdir=$work/$1.work" "$work/$1"
}

# The hosts have no network beyond each other, so apt gets a directory as its only source.
download() {
    layer base "$root"
    mkdir -p "$work/base/srv/packages/partial"
    chroot "$work/base" apt-get update -qq
    chroot "$work/base" apt-get install -y -qq --download-only -o Dir::Cache::archives=/srv/packages \
        "$@"
    env -C "$work/base/srv/packages" dpkg-scanpackages . > "$work/base/srv/packages/Packages"
    echo 'deb [trusted=yes] file:/srv/packages ./' > "$work/base/etc/apt/sources.list"
    umount "$work/base"
}

# start_hosts PACKAGE…: the hosts can install these packages, and share /mnt/backups. The
# network namespace `hub` reaches them.
start_hosts() {
    download "$@"
    mkdir "$work/backups"
    mount -t tmpfs run /run
    ip netns add hub
    ip -n hub link add name hub up type bridge
    ip -n hub address add 10.0.0.254/24 dev hub
    for i in 1 2 3; do
        layer "n$i" "$work/base.upper:$root"
        ip netns add "n$i"
        ip -n hub link add name "n$i" up master hub type veth peer name eth0 netns "n$i"
        ip -n "n$i" address add "10.0.0.$i/24" dev eth0
        ip -n "n$i" link set dev eth0 up
        ip -n "n$i" link set dev lo up
        mkdir "$groups/n$i"
        (
            echo 0 > "$groups/n$i/cgroup.procs"
            exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=passive \
                --machine "n$i" --directory "$work/n$i" --network-namespace-path "/run/netns/n$i" \
                --bind "$work/backups:/mnt/backups"
        ) &
        spawned[n$i]=$!
        disown
        within 60 on "n$i" 'systemctl is-active multi-user.target'
    done
}
