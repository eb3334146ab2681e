# shellcheck shell=bash
# How the scripts wait and fail. Source it.

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# within SECONDS COMMAND…: repeats the command until it succeeds.
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" >/dev/null 2>&1; do
        if [ $SECONDS -ge $end ]; then
            "${@:2}" || fail "not within $1 s: ${*:2}"
            return
        fi
        sleep 1
    done
}
