#!/usr/bin/env bash
# Runs the Compose file: edits the document, replaces a volume, restarts all, backs up and recovers.
# Needs the image, psql, and an engine for `docker compose`. COMPOSE names another command.
# With POSTGRES_VERSIONS="OLD NEW", as for images.sh, it also upgrades the major version.
set -euo pipefail
read -ra compose <<< "${COMPOSE:-docker compose}"
export COMPOSE_PROJECT_NAME=quorate-test-$$
work=$(mktemp -d)
cp -R "$(dirname "$0")"/../../packaging/container/{compose.yaml,config} "$work"
cd "$work"
trap '"${compose[@]}" down --volumes --timeout 1; rm -rf "$work"' EXIT
fail() { "${compose[@]}" logs --tail 15 >&2; echo "FAILED: $*" >&2; exit 1; }
within() {
    for _ in $(seq "$1"); do "${@:2}" >/dev/null 2>&1 && return; sleep 1; done
    "${@:2}" || fail "${*:2}"
}
sql() {
    PGPASSWORD=$(cat secrets/password) psql -XAt -c "$1" \
        "host=localhost,localhost,localhost port=6432,6442,6452 user=postgres connect_timeout=5"
}
app_logs_in() {
    PGPASSWORD=$(cat secrets/roles/app) psql -XAt -c 'SELECT 1' "host=localhost port=6432 user=app"
}
is_whole() { "${compose[@]}" exec -T n2 quorate status | grep 'held by 2 of n1, n2 and n3'; }
is_ready() { "${compose[@]}" exec -T "$1" bash -c "$health"; }

mkdir -m 700 secrets secrets/roles
openssl rand -hex 32 > secrets/cluster
openssl rand -hex 16 > secrets/password
openssl rand -hex 16 > secrets/roles/app
chmod -R a+rX secrets/* config
read -r old new <<< "${POSTGRES_VERSIONS:-}"
if [ -n "$new" ]; then
    sed -i "/QUORATE_PEERS:/a \    QUORATE_POSTGRES_BIN: /usr/lib/postgresql/$old/bin" compose.yaml
fi
health=$(sed -n 's/^ *- \(exec 3.*\)/\1/p' compose.yaml)
"${compose[@]}" up -d
within 120 sql 'CREATE TABLE kept AS SELECT 1 AS step'
within 60 is_whole
is_ready n1 || fail "the health check of a ready node"
[ "$(sql 'SHOW shared_buffers')" = 128MB ] || fail "each node takes the whole host for its own"

echo "The cluster follows files that an editor replaces."
"${compose[@]}" exec -T n1 quorate config wait
app_logs_in
sed -i '$a [postgresql]\nwork_mem = "13MB"' config/document.toml
sed -i 's/^/new/' secrets/roles/app
"${compose[@]}" exec -T n1 quorate config wait
app_logs_in
[ "$(sql 'SHOW work_mem')" = 13MB ] || fail "work_mem is unchanged"

echo "The writer loses its container and its volume."
"${compose[@]}" kill n1
"${compose[@]}" down --volumes n1
within 30 sql 'INSERT INTO kept VALUES (2)'
"${compose[@]}" up -d
within 120 is_ready n1
within 120 is_whole

echo "All containers are replaced, and keep their volumes."
"${compose[@]}" down
"${compose[@]}" up -d
within 120 sql 'INSERT INTO kept VALUES (3)'
[ "$(sql 'SELECT array_agg(DISTINCT step) FROM kept')" = '{1,2,3}' ] || fail "rows are missing"
within 120 is_whole

echo "A backup goes to the shared volume."
within 60 "${compose[@]}" exec -T n1 quorate backup

if [ -n "$new" ]; then
    echo "The cluster upgrades from $old to $new."
    [[ $(sql 'SHOW server_version') = "$old".* ]] || fail "the cluster did not begin with $old"
    "${compose[@]}" exec -T n1 quorate upgrade prepare "$new"
    "${compose[@]}" exec -T n1 quorate upgrade switch
    "${compose[@]}" exec -T n1 quorate upgrade finish --yes
    [[ $(sql 'SHOW server_version') = "$new".* ]] || fail "$new does not serve"
    app_logs_in
    within 120 is_whole
fi

echo "Two nodes lose their volumes, and the third recovers."
"${compose[@]}" kill
"${compose[@]}" down --volumes n2 n3
"${compose[@]}" run --rm -T n1 recover --force-new-epoch --yes
"${compose[@]}" up -d
within 120 is_whole
[ "$(sql 'SELECT array_agg(DISTINCT step) FROM kept')" = '{1,2,3}' ] || fail "recover has lost rows"
"${compose[@]}" exec -T n2 quorate status
echo passed
