"""The example for asyncpg in docs/drivers.md."""

import asyncio
import sys
import time

import asyncpg
import workload


async def write(pool: "asyncpg.Pool[asyncpg.Record]", row: int) -> None:
    deadline = time.monotonic() + 60
    while True:
        try:
            async with pool.acquire() as session:
                try:
                    await session.execute(
                        "INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING", row
                    )
                except asyncpg.InternalClientError:
                    # Otherwise, the pool never replaces this connection.
                    session.terminate()
                    raise
            return
        except (
            OSError,
            asyncpg.InterfaceError,
            asyncpg.InternalClientError,
            asyncpg.PostgresConnectionError,
            asyncpg.OperatorInterventionError,
        ):
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.05)


async def main() -> None:
    pool = await asyncpg.create_pool(sys.argv[1], min_size=0, max_size=5)
    loop = asyncio.get_running_loop()

    def write_and_wait(row: int) -> None:
        asyncio.run_coroutine_threadsafe(write(pool, row), loop).result()

    def sleep(seconds: int) -> None:
        query = pool.execute("SELECT pg_sleep($1)", seconds)
        asyncio.run_coroutine_threadsafe(query, loop).result()

    await asyncio.to_thread(workload.run, write_and_wait, sleep)


asyncio.run(main())
