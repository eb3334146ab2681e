# shellcheck shell=bash
# What chart.sh, node.sh and pods.sh share. Source it.

# shellcheck source=tools/package/checks.sh
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

# Starts an API server at 192.0.2.1 with the given controllers, and makes the namespace `shop`,
# which enforces the `restricted` standard for pods. Call it in an empty directory, and in
# namespaces of its own for the network and for processes.
start_control_plane() {
    local token
    ip link set lo up
    ip address add 192.0.2.1/32 dev lo
    openssl genrsa -out accounts.key 2048 2>/dev/null
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" > tokens
    etcd --data-dir etcd > etcd.log 2>&1 &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --token-auth-file tokens \
        --advertise-address 192.0.2.1 --service-cluster-ip-range 10.96.0.0/24 \
        --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
        --feature-gates PodTopologyLabelsAdmission=true \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
        --service-account-issuer test > api.log 2>&1 &
    export KUBECONFIG=$PWD/config HOME=$PWD
    {
        kubectl config set-cluster test --server https://192.0.2.1:6443 \
            --certificate-authority "$PWD/certs/apiserver.crt"
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context test --cluster test --user admin --namespace shop
        kubectl config use-context test
    } >/dev/null
    within 180 kubectl get --raw /readyz
    kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --root-ca-file certs/apiserver.crt --controllers "$1" > controllers.log 2>&1 &
    kubectl create namespace shop
    kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted
    within 90 kubectl get serviceaccount default
}
