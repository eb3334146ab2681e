#!/usr/bin/env bash
# Runs the Compose file: kills the writer, replaces a volume, restarts all, backs up and recovers.
# Needs the image, psql, and an engine for `docker compose`. COMPOSE names another command.
set -euo pipefail
read -ra compose <<< "${COMPOSE:-docker compose}"
export COMPOSE_PROJECT_NAME=quorate-test-$$
work=$(mktemp -d)
cp "$(dirname "$0")"/../../packaging/container/{compose.yaml,document.toml} "$work"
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
is_whole() { "${compose[@]}" exec -T n2 quorate status | grep 'held by 2 of n1, n2 and n3'; }
is_ready() { "${compose[@]}" exec -T "$1" bash -c "$health"; }

mkdir -m 700 secrets
openssl rand -hex 32 > secrets/cluster; openssl rand -hex 16 > secrets/password
chmod 644 secrets/* document.toml
health=$(sed -n 's/^ *- \(exec 3.*\)/\1/p' compose.yaml)
"${compose[@]}" up -d
within 120 sql 'CREATE TABLE kept AS SELECT 1 AS step'
within 60 is_whole
is_ready n1 || fail "the health check of a ready node"
[ "$(sql 'SHOW shared_buffers')" = 128MB ] || fail "each node takes the whole host for its own"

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
"${compose[@]}" exec -T n1 quorate config set archive.to /archive
"${compose[@]}" exec -T n1 quorate backup

echo "Two nodes lose their volumes, and the third recovers."
"${compose[@]}" kill
"${compose[@]}" down --volumes n2 n3
"${compose[@]}" run --rm -T n1 recover --force-new-epoch --yes
"${compose[@]}" up -d
within 120 is_whole
[ "$(sql 'SELECT array_agg(DISTINCT step) FROM kept')" = '{1,2,3}' ] || fail "recover has lost rows"
"${compose[@]}" exec -T n2 quorate status
echo passed
