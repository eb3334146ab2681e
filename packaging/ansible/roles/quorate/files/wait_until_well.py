"""Waits until nodes write, stream or witness: wait_until_well.py all|others SECONDS"""

from __future__ import annotations

import json
import subprocess
import sys
import time

# Seconds for which the nodes must be well, so that a restarted standby counts for commits again.
WELL_FOR = 10
# A node that has sent no heartbeat for this long is silent, as in `quorate status`.
SILENT_MS = 1000
WELL = ("writing", "following", "witness")


def obstacles(with_me: bool) -> list[str]:
    """What keeps the nodes from being well, as this host's node sees them."""
    done = subprocess.run(["quorate", "status", "--json"], capture_output=True, text=True)
    status = json.loads(done.stdout or "{}")
    if "nodes" not in status:
        return [f"this node does not answer: {status.get('error', done.stderr.strip())}"]
    found = []
    for name, node in status["nodes"].items():
        if name == status["me"] and not with_me:
            continue
        if node["status"] is None or node["heard_ms"] is None or node["heard_ms"] > SILENT_MS:
            found.append(f"{name} is silent")
        elif node["status"]["doing"] not in WELL:
            found.append(f"{name} is {node['status']['doing']}")
    return found


def main(nodes: str, timeout: int) -> None:
    began = unwell_at = time.monotonic()
    while time.monotonic() - unwell_at < WELL_FOR:
        time.sleep(1)
        found = obstacles(with_me=nodes == "all")
        if not found:
            continue
        unwell_at = time.monotonic()
        if unwell_at - began > timeout:
            sys.exit(
                f"No further node restarts, because after {timeout} s {', '.join(found)}. "
                "See `quorate status` and `journalctl -u quorate`, and run the playbook again."
            )


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
