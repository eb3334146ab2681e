#!/usr/bin/env bash
# Runs a command beside a Kubernetes of one node, with a real kubelet, Services and DNS.
#
#   tools/package/node.sh IMAGES tools/package/pods.sh
#
# IMAGES is the directory of images.sh. Everything runs in namespaces of its own, without a way to
# other hosts, and cannot write the host's kernel settings. Needs root and cgroup v1; Debian's
# containerd, runc, containernetworking-plugins, iptables, conntrack and etcd-server; and coredns,
# helm and the programs of Kubernetes on PATH.
set -euo pipefail
# shellcheck source=tools/package/kubernetes.sh
source "$(dirname "$0")/kubernetes.sh"
# The number of volumes for claims. Each serves one claim, so a new claim is always empty.
readonly VOLUMES=40
# The weight of ten processes. With the default, all of Kubernetes would count as one on a busy host.
readonly CPU_SHARES=10240
readonly CONTROLLERS=(cpu cpuacct cpuset memory devices freezer blkio pids systemd)

# Moves this process into a new cgroup below its own, so that the host's limits hold.
enter_cgroups() {
    local group
    for group in "${groups[@]}"; do
        mkdir -p "$group"
        if [ -e "$group/cpuset.cpus" ]; then
            cat "$group/../cpuset.cpus" > "$group/cpuset.cpus"
            cat "$group/../cpuset.mems" > "$group/cpuset.mems"
        fi
        if [ -e "$group/cpu.shares" ]; then
            echo $CPU_SHARES > "$group/cpu.shares"
        fi
        echo $BASHPID > "$group/cgroup.procs"
    done
}

clean_up() {
    find "${groups[@]}" -depth -type d -delete
    rm -rf --one-file-system "$WORK"
}

isolate() {
    local name setting dir options
    hostname node
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for name in "${CONTROLLERS[@]}"; do
        options=$(grep -E "[:,=]${name}[:,]" /proc/self/cgroup | cut -d : -f 2)
        mkdir "/sys/fs/cgroup/$name"
        mount -t cgroup -o "$options" cgroup "/sys/fs/cgroup/$name"
    done
    # Only the network's settings belong to a namespace. The kubelet insists on six others, so it
    # gets files in their place.
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        cat "/proc/sys/$setting" > "${setting##*/}"
        mount --bind "${setting##*/}" "/proc/sys/$setting"
    done
    [ ! -w /proc/sys/vm/swappiness ] || fail "the host's kernel settings are writable"
    # These programs have fixed paths for some of their files.
    for dir in /run /var/log /var/lib; do
        mkdir -p "host$dir"
        mount --bind "host$dir" "$dir"
    done
    mount --make-rshared /
}

start_network() {
    ip link add pods type bridge
    ip address add 10.244.0.1/24 dev pods
    ip link set pods up
    # Packets for Services need a route before kube-proxy's rules rewrite them.
    ip route add 10.96.0.0/24 dev pods
    mkdir cni
    cat > cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
    # The cache is that of a usual cluster, so a pod's name outlives its address.
    cat > Corefile <<END
cluster.local {
    bind 10.244.0.1
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    cache 30
}
END
    coredns > dns.log 2>&1 &
    kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 > proxy.log 2>&1 &
}

start_containerd() {
    cat > containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
END
    containerd --config containerd.toml > containerd.log 2>&1 &
    within 60 ctr version
    for image in "$images"/*.tar; do
        ctr --namespace k8s.io images import "$image"
    done
    ctr --namespace k8s.io images tag localhost/quorate:1 localhost/quorate:2
}

start_kubelet() {
    cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.244.0.1]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
volumePluginDir: $PWD/plugins
# The disk is the host's, and its free share says nothing about this node.
evictionHard: {nodefs.available: 100Mi, imagefs.available: 100Mi}
imageGCHighThresholdPercent: 100
END
    kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip 10.244.0.1 \
        --node-labels topology.kubernetes.io/zone=a > kubelet.log 2>&1 &
    kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 > scheduler.log 2>&1 &
    within 120 kubectl wait --for condition=Ready node/node
}

make_volumes() {
    for number in $(seq $VOLUMES); do
        mkdir -p "volumes/$number"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $PWD/volumes/$number}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]
END
    done | kubectl create -f - >/dev/null
}

[ $# -ge 2 ] || fail "usage: node.sh IMAGES COMMAND…"
if [ $$ != 1 ]; then
    [ -e /sys/fs/cgroup/memory/tasks ] || fail "this script needs a host with cgroup v1"
    WORK=$(mktemp -d)
    export WORK
    groups=()
    for name in "${CONTROLLERS[@]}"; do
        own=$(grep -E "[:,=]${name}[:,]" /proc/self/cgroup | cut -d : -f 3)
        groups+=("/sys/fs/cgroup/$name$own/quorate-node-$$")
    done
    trap clean_up EXIT
    (
        enter_cgroups
        exec unshare --mount --net --pid --cgroup --uts --ipc --fork --kill-child --mount-proc "$0" "$@"
    )
    exit
fi

images=$(realpath "$1")
cd "$WORK"
isolate
start_control_plane '*'
start_network
start_containerd
start_kubelet
make_volumes
cd "$OLDPWD"
"${@:2}"
