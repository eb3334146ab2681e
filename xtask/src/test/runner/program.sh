#!/bin/sh
# Stands in for a test program in the runner's tests. The test's name chooses what it does.
while [ "$1" != --exact ]; do shift; done
name=$2
mkdir -p "$QUORATE_E2E_LOGS"
echo "a node's log" > "$QUORATE_E2E_LOGS/n1.log"

fail() {
    printf 'test %s ... FAILED <1.000s>\n---- %s stdout ----\nError: %s\n' "$name" "$name" "$1"
    exit 101
}

fail_once() {
    if mkdir "$name.ran" 2> /dev/null; then fail "$1"; fi
}

case $name in
    slow_once) fail_once "the standbys of a new cluster did not join in time" ;;
    slow_always) fail "the standbys of a new cluster did not join in time" ;;
    failover) fail_once "no write was acknowledged for 60s" ;;
    on_18) [ "$QUORATE_E2E_POSTGRES_NEW" = /18/bin ] || fail "this test needs pg18" ;;
    sabotaged) [ -n "$QUORATE_SABOTAGE_BIN" ] || fail "this test needs sabotage" ;;
    many_files) [ "$(ulimit -Sn)" = "$(ulimit -Hn)" ] || fail "Too many open files" ;;
    crash) exit 134 ;;
esac
echo "test $name ... ok <1.000s>"
