"""The example for SQLAlchemy in docs/drivers.md."""

import sys
import time

import workload
from sqlalchemy import create_engine, text
from sqlalchemy.exc import OperationalError

url = sys.argv[1]
engine = create_engine(url, pool_size=5, pool_pre_ping=True)


def write(row: int) -> None:
    deadline = time.monotonic() + 60
    while True:
        try:
            with engine.begin() as connection:
                insert = text("INSERT INTO t VALUES (:row) ON CONFLICT DO NOTHING")
                connection.execute(insert, {"row": row})
            return
        except OperationalError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def sleep(seconds: int) -> None:
    # Unlike the other pools, this one does not repeat a login that has timed out.
    while True:
        try:
            connection = engine.connect()
            break
        except OperationalError as error:
            print(error, file=sys.stderr)
            time.sleep(0.05)
    with connection:
        connection.execute(text("SELECT pg_sleep(:seconds)"), {"seconds": seconds})


workload.run(write, sleep)
