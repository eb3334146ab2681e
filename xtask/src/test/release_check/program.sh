#!/bin/sh
# Stands in for a test program in the release check's tests. Each test's name chooses what it does.
while [ "$1" != --exact ]; do shift; done
shift
code=0
for name; do
    echo "$name" >> ran
    event=ok
    case $name in
        broken) [ -e fixed ] || event=failed code=101 ;;
        crash) exit 134 ;;
        crash_at_exit) code=134 ;;
        hang) [ -e fixed ] || { read -r _; exit 1; } ;;
        silent) continue ;;
    esac
    printf 'noise{ "type": "test", "name": "%s", "event": "%s", "stdout": "why" }\n' "$name" $event
done
exit $code
