"""Writes with scripts for `psql -f`. The protocol is in src/attack/drivers/protocol.rs.

Without ON_ERROR_STOP, psql goes on after an error and exits with 0. A job can still trust that code
after a crash of PostgreSQL, because the connection ends. So it must be true after a failover, too.
"""

import re
import subprocess
import sys

PSQL, TABLE = sys.argv[1:]
# Longer than a gateway holds a client. psql has no timeout for a silent host.
SCRIPT_SECONDS = 15
# The errors of lost servers. Others, as of a full disk, also pass unnoticed on plain PostgreSQL.
OF_FAILOVERS = ("40001", "08", "57P")


def script(action: str, key: int, think_ms: int) -> list[str]:
    def insert(part: int) -> str:
        return f"INSERT INTO {TABLE} VALUES ({key}, {part});"

    think = rf"\! sleep {think_ms / 1000}"
    commit = [r"\echo committing", "COMMIT;"]
    kept = ["SAVEPOINT kept;", insert(2), "RELEASE kept;"]
    undone = ["SAVEPOINT undone;", insert(3), think, "ROLLBACK TO undone;"]
    return {
        "transaction": ["BEGIN;", insert(1), insert(2), think, *commit],
        "nested": ["BEGIN;", insert(1), *kept, *undone, *commit],
        "abandon": ["BEGIN;", insert(1), insert(2), think, "ROLLBACK;"],
        "prepared": [f"PREPARE put AS {insert(1)}", think, "EXECUTE put;"],
        "literal": [think, insert(1)],
        "keyed": [think, f"INSERT INTO {TABLE}_keyed VALUES ({key}, 1) ON CONFLICT DO NOTHING;"],
    }[action]


def run(target: str, lines: list[str], success: str) -> str:
    command = [PSQL, "-Xqw", "-v", "VERBOSITY=verbose", "-f", "-", target]
    try:
        done = subprocess.run(
            command, input="\n".join(lines), capture_output=True, text=True, timeout=SCRIPT_SECONDS
        )
    except subprocess.TimeoutExpired:
        return "committing\nerror - timeout"
    codes = re.findall(r"(?:ERROR|FATAL):  (\w{5}):", done.stderr)
    is_ordinary = bool(codes) and not codes[0].startswith(OF_FAILOVERS)
    if done.returncode == 0 and not is_ordinary:
        return success
    sqlstate = codes[0] if codes and not is_ordinary else "-"
    return f"{done.stdout}error {sqlstate} {done.stderr!r}"


def main() -> None:
    subprocess.run([PSQL, "--version"], check=True, stdout=subprocess.DEVNULL)
    target: str | None = None
    print("ok")
    for line in sys.stdin:
        action, *words = line.split()
        if action == "connect":
            target = "host={} port={} connect_timeout={}".format(*words)
            print(run(target, [], "ok"))
        elif target is None:
            print("error - not connected")
        else:
            success = "abandoned" if action == "abandon" else "ok"
            print(run(target, script(action, int(words[0]), int(words[1])), success))


main()
