"""Runs transactions through psycopg's pool until standard input ends, and prints their outcomes.

No transaction is repeated. libpq's variables name the server.
"""

import json
import sys
import threading
import time
from collections import Counter

import psycopg
from psycopg_pool import ConnectionPool

# For each client: the seconds between the two writes of its transactions.
THINK_SECONDS = (0.0, 0.0, 0.02, 0.02, 0.1, 0.1, 1.5, 4.0)
PAUSE_SECONDS = 0.02


def transact(pool: ConnectionPool, think: float) -> str:
    stage = "before BEGIN"
    try:
        with pool.connection() as connection, connection.transaction():
            stage = "failed"
            order = connection.execute("INSERT INTO orders DEFAULT VALUES RETURNING id").fetchone()
            time.sleep(think)
            connection.execute("UPDATE orders SET paid = true WHERE id = %s", order)
    except psycopg.Error as error:
        return f"{stage}: {error.sqlstate or error}"
    return "committed"


def main() -> None:
    outcomes: list[str] = []
    done = threading.Event()

    def work(pool: ConnectionPool, think: float) -> None:
        while not done.wait(PAUSE_SECONDS):
            outcomes.append(transact(pool, think))

    with ConnectionPool(min_size=len(THINK_SECONDS), check=ConnectionPool.check_connection) as pool:
        pool.wait()
        clients = [threading.Thread(target=work, args=(pool, think)) for think in THINK_SECONDS]
        for client in clients:
            client.start()
        sys.stdin.read()
        done.set()
        for client in clients:
            client.join()
    print(json.dumps(Counter(outcomes)))


if __name__ == "__main__":
    main()
