"""Writes with psycopg 3. The protocol is in src/attack/drivers/protocol.rs."""

import sys
import time
from contextlib import suppress

import psycopg

TABLE = sys.argv[1]
INSERT = f"INSERT INTO {TABLE} VALUES (%s, %s)"


class Abandoned(Exception):
    """Makes the transaction helper roll back."""


def connect(host: str, port: str, timeout: str) -> psycopg.Connection:
    options = f"-c statement_timeout={timeout}s"
    return psycopg.connect(
        host=host, port=port, connect_timeout=timeout, options=options, autocommit=True
    )


def insert(db: psycopg.Connection, key: int, part: int, think_ms: int = 0) -> None:
    db.execute(INSERT, (key, part), prepare=True)
    time.sleep(think_ms / 1000)


def work(db: psycopg.Connection, action: str, key: int, think_ms: int) -> None:
    insert(db, key, 1)
    if action == "nested":
        with db.transaction():
            insert(db, key, 2)
        # psycopg only logs an error of ROLLBACK TO, so the outer block goes on to its COMMIT.
        with suppress(Abandoned), db.transaction():
            insert(db, key, 3, think_ms)
            raise Abandoned
        return
    insert(db, key, 2, think_ms)
    if action == "abandon":
        raise Abandoned


def write(db: psycopg.Connection, action: str, key: int, think_ms: int) -> None:
    if action == "prepared":
        insert(db, key, 1)
    elif action == "literal":
        db.execute(f"INSERT INTO {TABLE} VALUES ({key}, 1)", prepare=False)
    elif action == "keyed":
        db.execute(f"INSERT INTO {TABLE}_keyed VALUES (%s, 1) ON CONFLICT DO NOTHING", (key,))
    else:
        with db.transaction():
            work(db, action, key, think_ms)
            # On a broken connection, psycopg leaves the block without a COMMIT and without an
            # error. No server can prevent that, so the manual gives this check.
            if db.broken:
                raise psycopg.OperationalError("the connection broke within the block")
            print("committing")


def main() -> None:
    db: psycopg.Connection | None = None
    print("ok")
    for line in sys.stdin:
        action, *words = line.split()
        try:
            if action == "connect":
                if db is not None:
                    db.close()
                db = connect(*words)
            else:
                write(db, action, int(words[0]), int(words[1]))
            print("ok")
        except Abandoned:
            print("abandoned")
        except psycopg.Error as error:
            print("error", error.sqlstate or "-", repr(error))


main()
