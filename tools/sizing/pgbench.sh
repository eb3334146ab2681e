#!/bin/bash
# Runs pgbench on 2 GB with the sized settings and with PostgreSQL's own, in turns. Then three nodes
# run it with 512 MB of memory each. Fails if a process is killed or the writer changes.
#
# Needs root, for cgroups, and 12 GB below DIR, which must not exist.
set -euo pipefail
[ $# = 2 ] || { echo "usage: $0 QUORATE DIR" >&2; exit 2; }
quorate=$(realpath "$1")
dir=$2
rounds=${ROUNDS:-3}
seconds=${SECONDS_EACH:-40}
scale=137
limit=$((512 * 1024 * 1024))

own=$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
if [ -n "$own" ]; then
    groups=/sys/fs/cgroup/memory$own limit_file=memory.limit_in_bytes events=memory.oom_control
else
    groups=/sys/fs/cgroup limit_file=memory.max events=memory.events
fi
group() { echo "$groups/quorate-sizing-$$-n$1"; }

declare -A pids
stop() {
    kill "${pids[$1]}"
    wait "${pids[$1]}" || true
    unset "pids[$1]"
}
clean_up() {
    for i in "${!pids[@]}"; do stop "$i"; done
    for i in 1 2 3; do [ ! -d "$(group "$i")" ] || rmdir "$(group "$i")"; done
    rm -rf "$dir"
}
mkdir -m 755 "$dir"
trap clean_up EXIT

on() { "$quorate" "${@:2}" --dir "$dir/n$1"; }
options() {
    echo "--name n$1 --advertise 127.0.0.1" \
        "--gateway 127.0.0.1:174${1}2 --link 127.0.0.1:174${1}3 --web 127.0.0.1:174${1}4"
}
start() {
    (
        [ ! -d "$(group "$1")" ] || echo $BASHPID > "$(group "$1")/cgroup.procs"
        # Linux may share processors equally among sessions, and each PostgreSQL process has its own.
        exec setsid "$quorate" run --dir "$dir/n$1" 2>> "$dir/n$1.log"
    ) &
    pids[$1]=$!
}
sql() { psql -XAtc "$1"; }
wait_for() {
    for _ in $(seq 600); do
        ! "$@" > /dev/null 2>&1 || return 0
        sleep 1
    done
    echo "waited in vain for: $*" >&2
    return 1
}
has_two_standbys() { [ "$(on 1 status | grep -c '^n[23] can take over')" = 2 ]; }
term() { on 1 status | sed -n '1s/.* term \([0-9]*\).*/\1/p'; }
rate() { sed -n 's/^tps = \([0-9]*\).*/\1/p'; }
through_gateway() { pgbench -n -c 8 -j 2 -M prepared "$@" | rate; }
# The private socket leaves the gateway out of the comparison.
private=(-h "$dir/n1/pg/run" -p 5432 -U postgres)
direct() { runuser -u postgres -- pgbench -n -c 8 -j 2 -M prepared "${private[@]}" "$@" | rate; }

on 1 init $(options 1) > /dev/null
export PGHOST=127.0.0.1 PGPORT=17412 PGUSER=postgres PGDATABASE=postgres
PGPASSWORD=$(cat "$dir/n1/superuser.password")
export PGPASSWORD
start 1
wait_for sql 'SELECT 1'
on 1 config show | sed -n '/^# Values/,$p'
on 1 config show > "$dir/sized.toml"
runuser -u postgres -- pgbench -i -q -I dtGvp -s $scale "${private[@]}" 2> /dev/null
sql "SELECT pg_size_pretty(pg_database_size('postgres'))"

echo "settings shared_buffers reads/s transactions/s WAL-bytes/transaction load"
for _ in $(seq "$rounds"); do
    for settings in default sized; do
        if [ $settings = sized ]; then
            on 1 config apply "$dir/sized.toml" > /dev/null
        else
            on 1 config unset defaults > /dev/null
        fi
        sleep 1
        on 1 restart --rolling > /dev/null
        wait_for sql 'SELECT 1'
        sql CHECKPOINT > /dev/null
        direct -S -T $((seconds / 4)) > /dev/null
        reads=$(direct -S -T $((seconds / 4)))
        from=$(sql 'SELECT pg_current_wal_lsn()')
        writes=$(direct -T "$seconds")
        wal=$(sql "SELECT round((pg_current_wal_lsn() - '$from') / ($writes * $seconds))")
        echo "$settings $(sql 'SHOW shared_buffers') $reads $writes $wal $(cut -d' ' -f1 /proc/loadavg)"
    done
done

# Recycled WAL of the large host would only fill the disk.
on 1 config set postgresql.max_wal_size 128MB > /dev/null
sleep 1
sql CHECKPOINT > /dev/null
on 1 config unset postgresql.max_wal_size > /dev/null
stop 1
for i in 1 2 3; do
    mkdir "$(group "$i")"
    echo $limit > "$(group "$i")/$limit_file"
done
# Pages that are cached already would not count against the limit.
find "$dir/n1" -type f -exec dd if={} iflag=nocache count=0 status=none \;
start 1
wait_for sql 'SELECT 1'
for i in 2 3; do
    token=$(on 1 token --json | sed -n 's/.*"token": *"\([^"]*\)".*/\1/p')
    QUORATE_TOKEN=$token on "$i" join 127.0.0.1:17413 $(options "$i") > /dev/null
    start "$i"
done
wait_for has_two_standbys
on 1 config show | sed -n '/^# Values/,$p'
before=$(term)
reads=$(through_gateway -S -T "$seconds")
writes=$(through_gateway -T $((seconds * 3)))
echo "512 MB: $reads reads/s, $writes transactions/s, load $(cut -d' ' -f1 /proc/loadavg)"
wait_for has_two_standbys
on 1 status
for i in 1 2 3; do
    kills=$(sed -n 's/^oom_kill //p' "$(group "$i")/$events")
    echo "n$i: $kills processes killed;" $(grep -E '^(rss|anon|shmem) ' "$(group "$i")/memory.stat")
    [ "$kills" = 0 ]
done
[ -n "$before" ]
[ "$(term)" = "$before" ]
