"""Writes with asyncpg. The protocol is in src/attack/drivers/protocol.rs."""

import asyncio
import sys
from contextlib import suppress

import asyncpg

TABLE = sys.argv[1]
INSERT = f"INSERT INTO {TABLE} VALUES ($1, $2)"
# Time for a write to notice that its connection is closed.
CLOSED_SECONDS = 1
DRIVER_ERRORS = (
    asyncpg.PostgresError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    asyncio.TimeoutError,
    OSError,
)


class Abandoned(Exception):
    """Makes the transaction helper roll back."""


async def connect(host: str, port: str, timeout: str) -> asyncpg.Connection:
    seconds = int(timeout)
    return await asyncpg.connect(host=host, port=port, timeout=seconds, command_timeout=seconds)


async def insert(db: asyncpg.Connection, key: int, part: int, think_ms: int = 0) -> None:
    await db.execute(INSERT, key, part)
    await asyncio.sleep(think_ms / 1000)


async def work(db: asyncpg.Connection, action: str, key: int, think_ms: int) -> None:
    await insert(db, key, 1)
    if action == "nested":
        async with db.transaction():
            await insert(db, key, 2)
        with suppress(Abandoned):
            async with db.transaction():
                await insert(db, key, 3, think_ms)
                raise Abandoned
        return
    await insert(db, key, 2, think_ms)
    if action == "abandon":
        raise Abandoned


async def write(db: asyncpg.Connection, action: str, key: int, think_ms: int) -> None:
    if action == "prepared":
        await insert(db, key, 1)
    elif action == "literal":
        # prepare() ends with Flush instead of Sync, so the write follows an unfinished exchange.
        await db.prepare("SHOW quorate.token")
        await db.execute(f"INSERT INTO {TABLE} VALUES ({key}, 1)")
    elif action == "keyed":
        await db.execute(f"INSERT INTO {TABLE}_keyed VALUES ($1, 1) ON CONFLICT DO NOTHING", key)
    else:
        async with db.transaction():
            await work(db, action, key, think_ms)
            print("committing")


async def unless_closed(db: asyncpg.Connection, task: asyncio.Task[None]) -> None:
    """asyncpg 0.27 waits for ever if a connection ends while it cancels a query after a timeout.

    That happens on plain PostgreSQL too. On an open connection, a hang still fails the attack.
    """
    while not task.done() and not db.is_closed():
        await asyncio.wait([task], timeout=CLOSED_SECONDS)
    await asyncio.wait_for(task, CLOSED_SECONDS)


async def main() -> None:
    db: asyncpg.Connection | None = None
    print("ok")
    # The event loop must run between requests, because it sends the cancel request of a timeout.
    while line := await asyncio.to_thread(sys.stdin.readline):
        action, *words = line.split()
        try:
            if action == "connect":
                if db is not None:
                    db.terminate()
                db = await connect(*words)
            else:
                writing = write(db, action, int(words[0]), int(words[1]))
                await unless_closed(db, asyncio.create_task(writing))
            print("ok")
        except Abandoned:
            print("abandoned")
        except DRIVER_ERRORS as error:
            print("error", getattr(error, "sqlstate", None) or "-", repr(error))


asyncio.run(main())
