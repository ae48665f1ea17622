"""The example for psycopg_pool in docs/drivers.md."""

import sys
import time

import psycopg
import workload
from psycopg_pool import ConnectionPool

dsn = sys.argv[1]
pool = ConnectionPool(dsn, min_size=5, open=True)


def write(row: int) -> None:
    deadline = time.monotonic() + 60
    while True:
        try:
            with pool.connection() as connection:
                connection.execute(
                    "INSERT INTO t VALUES (%s) ON CONFLICT DO NOTHING", [row]
                )
            return
        except psycopg.OperationalError:
            if time.monotonic() > deadline:
                raise
            pool.drain()  # The idle connections lead to the same server.
            time.sleep(0.05)


def sleep(seconds: int) -> None:
    with pool.connection() as connection:
        connection.execute("SELECT pg_sleep(%s)", [seconds])


workload.run(write, sleep)
