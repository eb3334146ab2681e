#!/usr/bin/env bash
# Runs before a pod's node: waits during maintenance, and writes the chart's part of quorate.toml.
set -euo pipefail
trap 'exit 143' TERM
umask 077
given=$(dirname "$0")
# Seconds between two reads of the list, which the kubelet renews about once a minute.
readonly LOOK_EVERY=1

is_in_maintenance() { grep -qxF "$QUORATE_NAME" "$given/maintenance"; }
if is_in_maintenance; then
    echo "$QUORATE_NAME waits until you take it out of the chart's value maintenance."
    echo "Run commands with: kubectl exec -it $QUORATE_NAME -c prepare -- quorate COMMAND"
fi
while is_in_maintenance; do
    sleep $LOOK_EVERY
done

# The file changes only with the chart's values, so that a release without any keeps its own.
# `quorate start` adds its options again.
applied=$QUORATE_DIR/chart.toml
if [ "$(cat "$given/node.toml")" = "$(cat "$applied" 2>/dev/null)" ]; then
    exit 0
fi
mkdir -p "$QUORATE_DIR"
file=$QUORATE_DIR/quorate.toml
printf 'name = "%s"\nadvertise = "%s"\n' "$QUORATE_NAME" "$QUORATE_ADVERTISE" > "$file.chart"
cat "$given/node.toml" >> "$file.chart"
sync "$file.chart"
mv "$file.chart" "$file"
sync "$QUORATE_DIR"
cat "$given/node.toml" > "$applied"
echo "wrote the chart's settings to $file"
