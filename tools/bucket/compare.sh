#!/usr/bin/env bash
# Backs up and restores with two programs, through a bucket that gives each request 20 MB/s.
#
#   tools/bucket/compare.sh OLD_PROGRAM NEW_PROGRAM
#
# Each program restores the backup of the other one, so this also shows that they read each other's.
# MB is the table's size, and PORT the first of four free ports.
set -euo pipefail
declare -A program=([old]=$(realpath "$1") [new]=$(realpath "$2")) backup
here=$(dirname "$(realpath "$0")") mb=${MB:-1200} port=${PORT:-15730} dir=$(mktemp -d) node=''
chmod 755 "$dir" && cd "$dir"
export QUORATE_SMALL=true PGUSER=postgres PGPASSWORD=$RANDOM$RANDOM$RANDOM

stop_node() { [ -z "$node" ] || { kill "$node" && wait "$node"; } || true; }
stop_restored() {
  [ ! -s look/data/postmaster.pid ] || { kill -QUIT "$(head -1 look/data/postmaster.pid)"; sleep 1; }
  rm -rf look
}
trap 'stop_node; stop_restored; rm -rf "$dir"' EXIT
sql() { psql -XqAt -h 127.0.0.1 -p "$port" -c "$1"; }
start_node() {
  stop_node
  "${program[$1]}" run --dir n1 >>n1.log 2>&1 &
  node=$!
  for _ in $(seq 60); do sql CHECKPOINT 2>/dev/null && return; sleep 1; done
  tail n1.log && false
}
# Runs a command into the file `answer`, and prints its seconds and its peak memory in MB.
measure() {
  python3 -c 'import resource, subprocess, sys, time
began = time.monotonic()
subprocess.run(sys.argv[1:], stdout=open("answer", "w"), check=True)
peak = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
print(f"{time.monotonic() - began:.1f} {peak // 1024}")' "$@" --dir n1 --json
}
field() { python3 -c 'import json, sys; print(json.load(open("answer"))[sys.argv[1]])' "$1"; }

coproc python3 "$here/bucket.py" "$dir/bucket" 20
read -r bucket <&"${COPROC[0]}"
echo "$PGPASSWORD" >password
"${program[old]}" init --dir n1 --name n1 --advertise 127.0.0.1 --superuser-password-file password \
  --gateway "127.0.0.1:$port" --link "127.0.0.1:$((port + 1))" --web "127.0.0.1:$((port + 2))" \
  --tables "127.0.0.1:$((port + 3))" >/dev/null
(umask 077 && printf '%s\n' AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy \
  "AWS_ENDPOINT_URL=http://127.0.0.1:$bucket" >n1/archive.env)
start_node old
# 10 MB of hexadecimal digits, which repeat too seldom for zstd to notice.
sql "CREATE TABLE seed AS SELECT string_agg(md5(i::text), '') FROM generate_series(0, 307199) i GROUP BY i / 30"
rows() { echo "SELECT s.* FROM generate_series(1, $1 / 10) i, LATERAL (SELECT *, i FROM seed OFFSET 0) s"; }
sql "CREATE TABLE t AS $(rows "$mb")"
sql CHECKPOINT
"${program[old]}" config set archive.to s3://bucket/shop --dir n1 >/dev/null

for it in old new; do
  for _ in 1 2 3 4; do "${program[$it]}" backup point caught-up --dir n1 >/dev/null && break; done
  start_node $it
  took=$(measure "${program[$it]}" backup --full)
  backup[$it]=$(field backup)
  echo "$it backup: ${took% *} s, peak of the whole node $(awk '/VmHWM/ {print int($2 / 1024)}' "/proc/$node/status") MB;" \
    "$(($(field done) >> 20)) MB, $(du -sm bucket/objects/shop/*/backup/"${backup[$it]}" | cut -f1) MB in the bucket"
done
sql "INSERT INTO t $(rows $((mb / 10)))"
"${program[new]}" backup point loaded --dir n1 >/dev/null
check="SELECT count(*), sum(hashtext(string_agg)) FROM t"
expected=$(sql "$check")
sql CHECKPOINT

for pair in old:new new:old; do
  it=${pair%:*} && sync
  took=$(measure "${program[$it]}" restore --into look --to loaded --backup "${backup[${pair#*:}]}")
  as=() && [ "$(id -u)" != 0 ] || as=(runuser -u postgres --)
  [ "$("${as[@]}" psql -XqAt -h "$dir/look/run" -c "$check")" = "$expected" ] || { echo "$it restored other rows" && false; }
  echo "$it restore: ${took% *} s, of which copy $(field copy_ms) ms, peak ${took#* } MB"
  stop_restored
done
