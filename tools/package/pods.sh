#!/usr/bin/env bash
# Runs the chart's pods under load, and checks after each step that no acknowledged row is missing.
#
#   tools/package/node.sh IMAGES tools/package/pods.sh [STEP…]
#
# The steps follow the manual, and each leaves a whole cluster for the next. Needs psql and
# pgbench.
set -euo pipefail
# shellcheck source=tools/package/kubernetes.sh
source "$(dirname "$0")/kubernetes.sh"
chart=${CHART:-$(realpath "$(dirname "$0")/../../packaging/chart")}
readonly STEPS=(install changed_document deleted_writer recover follow from_archive lost_claim upgrade
    upgrade_with_a_pod_down bad_upgrade grow_disks scale)
readonly CLIENTS=4
# Seconds after which the load ends, whatever happens to this script.
readonly LOAD_MAX=3600
# Seconds for a change of all pods, on a busy host.
readonly CHANGE_MAX=420
# Seconds for which an update must hold still: more than it needs to find pods well.
readonly HOLD=30
# Seconds within which a commit reaches the archive.
readonly ARCHIVE_LAG=5
# Seconds within which the kubelet has brought a changed ConfigMap or Secret to all pods.
readonly PROJECTION_MAX=150
cd "$WORK"
export PGUSER=postgres PGPASSWORD=test PGCONNECT_TIMEOUT=5

step_install() {
    kubectl create secret generic db --from-literal cluster="$(openssl rand -hex 32)" \
        --from-literal password=$PGPASSWORD --from-literal shop=first
    kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: archive}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
END
    cat > values.yaml <<END
image: localhost/quorate:1
secret: db
shareHosts: true
spreadZones: true
resources: {requests: {cpu: 250m}, limits: {memory: 1Gi}}
volumes: [{name: archive, persistentVolumeClaim: {claimName: archive}}]
volumeMounts: [{name: archive, mountPath: /archive}]
document: |
  archive.to = "/archive"
  roles.shop.password_file = "/etc/quorate/secret/shop"
  databases.shop = {owner = "shop", extensions = ["pg_trgm"]}
END
    install db
    kubectl exec db-0 -- quorate config wait
    as_role shop first "SELECT similarity('a', 'a')"
    within 120 has_backup
    sql db 'CREATE TABLE kept (id uuid PRIMARY KEY DEFAULT gen_random_uuid())'
    start_load
    kubectl exec db-0 -- quorate ca > ca.crt
    PGSSLMODE=verify-full PGSSLROOTCERT=ca.crt psql -Xqc '' "host=db.shop.svc hostaddr=$(address db)"
    sql db "DO 'BEGIN RAISE LOG ''seen in the output''; END'"
    within 10 has_logged "$(writer)" 'postgresql: .*LOG: *seen in the output'
    kubectl exec db-0 -- grep -qx 'zone = "a"' /var/lib/quorate/node/quorate.toml || fail "no zone"
}

# Changes a setting, a role and a password. No request may fail meanwhile, and no pod may restart.
step_changed_document() {
    local before bench
    before=$(uids db-0 db-1 db-2)
    as_role shop first 'CREATE TABLE orders (id uuid PRIMARY KEY DEFAULT gen_random_uuid())'
    echo 'INSERT INTO orders DEFAULT VALUES' > order.sql
    # These clients log in with the former password, and stay. pgbench fails after any error.
    PGPASSWORD=first pgbench --no-vacuum --client $CLIENTS --rate 50 --time $PROJECTION_MAX \
        --file order.sql --host "$(address db)" --username shop shop > bench.log 2>&1 &
    bench=$!
    within 30 as_role shop first 'SELECT 1 / count(*) FROM orders'
    : > load.log
    kubectl patch secret db --patch '{"stringData": {"shop": "second", "report": "third"}}'
    {
        sed -n '/^document:/,$p' values.yaml
        echo '  postgresql.work_mem = "13MB"'
        echo '  roles.report = {password_file = "/etc/quorate/secret/report", member_of = ["shop"]}'
    } > changed.yaml
    change -f changed.yaml
    within $PROJECTION_MAX as_role report third 'SELECT count(*) FROM orders'
    within 60 as_role shop second 'SELECT 1'
    kubectl exec db-0 -- quorate config wait
    [ "$(sql db 'SHOW work_mem')" = 13MB ] || fail "work_mem is unchanged"
    kill -0 $bench || fail "the load ended before the change: $(cat bench.log)"
    wait $bench || fail "$(cat bench.log)"
    grep '^number of' bench.log
    [ ! -s load.log ] || fail "requests have failed: $(cat load.log)"
    [ "$(uids db-0 db-1 db-2)" = "$before" ] || fail "a pod was replaced"
    if as_role shop first 'SELECT 1'; then
        fail "the former password still works"
    fi
    if kubectl exec db-0 -- quorate config set postgresql.work_mem 9MB; then
        fail "a setting was changed by hand"
    fi
}

step_deleted_writer() {
    local former
    former=$(writer)
    kubectl delete pod "$former"
    within $CHANGE_MAX is_whole db
    [ "$(writer)" != "$former" ] || fail "$former is still the writer"
    grep -q '"planned": *true' <(kubectl exec db-0 -- quorate status --json) ||
        fail "$former did not switch over before it stopped"
    check "the writer's pod was deleted"
    former=$(writer)
    kill_pod "$former"
    within $CHANGE_MAX is_whole db
}

step_lost_claim() {
    local former
    former=$(writer)
    lose_claims "$former"
    within $CHANGE_MAX is_whole db
    kubectl exec "$former" -- quorate events | grep node-replaced || fail "$former kept its volume"
}

step_upgrade() {
    local former
    former=$(writer)
    echo 'node: {postgres: {log_max_mb: 64}}' > more.yaml
    change -f more.yaml --set image=localhost/quorate:2,service.readOnlyPort=5433
    updated
    [ "$(images | sort -u)" = localhost/quorate:2 ] || fail "images: $(images)"
    [ "$(update_log | grep ^replacing | tail -1)" = "replacing $former" ] || fail "$(update_log)"
    kubectl exec db-0 -- grep -qx 'log_max_mb = 64' /var/lib/quorate/node/quorate.toml
    PGPORT=5433 sql db 'SELECT count(*) FROM kept' >/dev/null
    if PGPORT=5433 sql db 'INSERT INTO kept DEFAULT VALUES'; then
        fail "the read-only port writes"
    fi
}

step_upgrade_with_a_pod_down() {
    local before
    kubectl cordon node
    kubectl delete pod db-0
    # The update's Job must run meanwhile, so only db-0 stays unscheduled.
    before=$(uids db-1 db-2)
    change --set image=localhost/quorate:1
    bind_update_pod
    within 90 update_has_logged 'waiting for db-0'
    sleep $HOLD
    [ "$(uids db-1 db-2)" = "$before" ] || fail "a second pod has stopped"
    check "db-0 is down, and the update waits"
    kubectl uncordon node
    updated
    [ "$(images | sort -u)" = localhost/quorate:1 ] || fail "images: $(images)"
}

step_bad_upgrade() {
    local before
    before=$(uids db-0 db-1 db-2)
    change --set node.listen.no_such_setting=1
    within 120 update_has_logged ^replacing
    sleep $((2 * HOLD))
    [ "$(uids db-0 db-1 db-2 | grep -cxF "$before")" = 2 ] || fail "not exactly one pod was replaced"
    check "one pod cannot start, and the update waits"
    helm rollback db
    updated
}

step_scale() {
    change --set replicas=4
    updated
    within $CHANGE_MAX is_whole db 4
    check "a fourth node has joined"
    [ "$(writer)" != db-3 ] || kubectl exec db-0 -- quorate switchover db-0
    kubectl exec db-0 -- quorate remove db-3 --yes
    change --set replicas=3
    kubectl delete pvc data-db-3
    updated
}

# The volumes of this node cannot grow, so this covers only the StatefulSet's part.
step_grow_disks() {
    local before
    before=$(uids db-0 db-1 db-2)
    kubectl delete statefulset db --cascade=orphan
    change --set storage.size=20Gi
    within 60 kubectl wait --for 'jsonpath={.status.readyReplicas}=3' statefulset/db
    [ "$(uids db-0 db-1 db-2)" = "$before" ] || fail "a pod has restarted"
}

step_recover() {
    local survivor others
    # The writer holds every acknowledged row. Another survivor might not.
    survivor=$(writer)
    mapfile -t others < <(printf 'db-%s\n' 0 1 2 | grep -vx "$survivor")
    lose_claims "${others[@]}"
    within 120 has_logged "${others[0]}" 'waiting: '
    change --set "maintenance={$survivor}"
    kubectl delete pod "$survivor"
    within 120 has_logged "$survivor" 'waits until' -c prepare
    kubectl exec "$survivor" -c prepare -- quorate recover --force-new-epoch --yes
    change --set-json 'maintenance=[]'
    within $CHANGE_MAX is_whole db
}

step_follow() {
    local token
    token=$(kubectl exec db-0 -- quorate token --follower --json | sed -n 's/.*"token": *"\([^"]*\)".*/\1/p')
    kubectl create secret generic west --from-literal cluster="$(openssl rand -hex 32)" \
        --from-literal password=unused --from-literal token="$token"
    install west --set secret=west,source.followToken=token \
        --set source.follow=db-0.db-peers.shop.svc.cluster.local:6433
    sort acknowledged.* | cut -d '|' -f 1 > wanted
    within 60 has_wanted west
    helm uninstall west
    kubectl delete pvc -l app.kubernetes.io/instance=west
    kubectl exec db-0 -- quorate follow --forget --yes
}

step_from_archive() {
    within 120 kubectl exec db-0 -- quorate backup
    # Rows that the archive lacks would be lost with the claims, as the manual says.
    stop_load
    sleep $ARCHIVE_LAG
    helm get values db --output yaml > last.yaml
    helm uninstall db
    kubectl delete pvc -l app.kubernetes.io/instance=db
    install db -f last.yaml --set source.archive=/archive
    start_load
}

install() {
    helm install "$1" "$chart" -f values.yaml "${@:2}" --wait --wait-for-jobs --timeout ${CHANGE_MAX}s
}

change() { helm upgrade db "$chart" --reuse-values "$@" >/dev/null; }
update_job() { helm get manifest db | grep -Eom 1 'db-update-[0-9a-f]{10}'; }
update_log() { kubectl logs "job/$(update_job)"; }
update_has_logged() { grep -q "$1" <(update_log); }
has_logged() { grep -q "$2" <(kubectl logs "$1" "${@:3}"); }
uids() { kubectl get pod "$@" -o 'jsonpath={range .items[*]}{.metadata.uid}{"\n"}{end}'; }
address() { kubectl get service "$1" -o 'jsonpath={.spec.clusterIP}'; }
sql() { psql -XAtq -h "$(address "$1")" -c "$2"; }
as_role() { PGUSER=$1 PGPASSWORD=$2 PGDATABASE=shop sql db "$3"; }
has_backup() { grep -q 'you can restore any moment' <(kubectl exec db-0 -- quorate backup list); }

images() {
    kubectl get pod db-0 db-1 db-2 -o 'jsonpath={range .items[*]}{.spec.containers[0].image}{"\n"}{end}'
}

updated() {
    kubectl wait --for condition=Complete "job/$(update_job)" --timeout ${CHANGE_MAX}s
    update_log
}

# Puts the Job's pod on the cordoned node, in the scheduler's place.
bind_update_pod() {
    local selector pod
    selector=job-name=$(update_job)
    within 60 kubectl wait --for create pod -l "$selector"
    pod=$(kubectl get pod -l "$selector" -o 'jsonpath={.items[0].metadata.name}')
    echo "{apiVersion: v1, kind: Binding, metadata: {name: $pod}, target: {kind: Node, name: node}}" |
        sed '1i ---' | kubectl create -f -
}

passes() {
    local ip
    ip=$(kubectl get pod "$1" -o 'jsonpath={.status.podIP}')
    curl --silent --fail --max-time 2 --noproxy '*' --output /dev/null "http://$ip:6434$2"
}

writer() {
    for pod in db-0 db-1 db-2 db-3; do
        if passes $pod /primary 2>/dev/null; then
            echo $pod
            return
        fi
    done
    fail "no pod is the writer"
}

# Whether every pod is ready, and writes or counts for commits.
is_whole() {
    for number in $(seq 0 $((${2:-3} - 1))); do
        kubectl wait --for condition=Ready "pod/$1-$number" --timeout 20s || return
        passes "$1-$number" /read-only-sync || return
    done
}

# Ends pods without the time for a switchover.
kill_pod() {
    local pod container
    for pod in "$@"; do
        container=$(kubectl get pod "$pod" -o 'jsonpath={.status.containerStatuses[0].containerID}')
        ctr --namespace k8s.io tasks kill --all --signal KILL "${container#*//}"
    done
    kubectl delete pod "$@" --grace-period 1
}

lose_claims() {
    kubectl delete pvc "${@/#/data-}" --wait=false
    kill_pod "$@"
}

# Each client inserts rows through the Service, and notes those that were acknowledged.
start_load() {
    local host
    host=$(address db)
    touch loading
    for client in $(seq $CLIENTS); do
        while [ -e loading ] && [ $SECONDS -lt $LOAD_MAX ]; do
            echo 'INSERT INTO kept DEFAULT VALUES RETURNING id, extract(epoch FROM now()) \watch 0.1' |
                timeout 20 psql -XAtq -h "$host" 2>> load.log >> "acknowledged.$client" || sleep 0.5
        done &
    done
}

stop_load() {
    rm -f loading
    wait
}

has_wanted() {
    sql "$1" 'SELECT id FROM kept' | sort > found
    [ -s wanted ] && [ -z "$(comm -23 wanted found)" ]
}

acknowledged() { cat acknowledged.* | grep '|'; }
has_more_than() { [ "$(acknowledged | wc -l)" -gt "$1" ]; }

# Checks that clients write again, and that every acknowledged row exists.
check() {
    local pause
    within 60 has_more_than $(($(acknowledged | wc -l) + 20))
    acknowledged | cut -d '|' -f 1 | sort > wanted
    has_wanted db || fail "$1: $(comm -23 wanted found | wc -l) acknowledged rows are missing"
    pause=$(acknowledged | cut -d '|' -f 2 | sort -n | awk -v since="$checked" '
        last && $1 > since && $1 - last > most { most = $1 - last }
        { last = $1 }
        END { printf "%.1f", most }')
    checked=$(date +%s)
    echo "PASSED $1: all $(wc -l < wanted) acknowledged rows exist; writes paused for at most $pause s"
}

checked=$(date +%s)
trap 'rm -f loading' EXIT
[ $# -gt 0 ] || set -- "${STEPS[@]}"
[ "$1" = install ] || start_load
for step in "$@"; do
    "step_$step"
    check "$step"
done
stop_load
