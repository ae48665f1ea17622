"""Runs SQL on a cluster, as a superuser and as an application does."""

import os
import subprocess
import threading

from howdah_compat.members import ADDRESSES, NAMES, Members
from howdah_compat.process import WAIT_LIMIT, ClusterError, poll, postgres_user

APPLICATION_PASSWORD = "stored-today"
WRITE_INTERVAL = 0.2


def run_as_superuser(members: Members, name: str, sql: str, database: str = "postgres") -> str:
    """Runs SQL through the Unix-domain socket of a member's PostgreSQL. Returns the output."""
    port = ADDRESSES[name]["postgres"].split(":")[1]
    command = ["psql", "-AtXq", "-v", "ON_ERROR_STOP=1", "-U", "postgres", "-d", database]
    command += ["-h", str(members.root / name / "data.sock"), "-p", port, "-c", sql]
    return run_as_postgres(*command)


def run_as_postgres(*command: str) -> str:
    """Runs a program as the user of PostgreSQL. Returns the output."""
    if os.geteuid() == 0:
        command = ("runuser", "-u", postgres_user(), "--", *command)
    done = subprocess.run(
        command, check=False, cwd="/", stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    if done.returncode != 0:
        raise ClusterError(f"{' '.join(command)}: {done.stderr}")
    return done.stdout.strip()


def run_as_application(sql: str) -> str:
    """Runs SQL through the read-write ports of the members. Returns the output."""
    addresses = [ADDRESSES[name]["read_write"].split(":") for name in NAMES]
    hosts, ports = (",".join(parts) for parts in zip(*addresses, strict=True))
    connection = f"host={hosts} port={ports} user=app dbname=postgres connect_timeout=30"
    done = subprocess.run(
        ["psql", "-AtX", "-v", "ON_ERROR_STOP=1", connection, "-c", sql],
        env={**os.environ, "PGPASSWORD": APPLICATION_PASSWORD},
        check=False,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    if done.returncode != 0:
        raise ClusterError(f"{sql}: {done.stderr}")
    return done.stdout.strip()


def insist_as_application(sql: str) -> str:
    """Like `run_as_application`, but repeats the SQL while it fails, as during an election."""

    def attempt() -> list[str]:
        try:
            return [run_as_application(sql)]
        except ClusterError:
            return []

    return (poll(attempt) or [run_as_application(sql)])[0]


def read_ledger() -> str:
    """Returns the number of rows of the table `ledger`, and checksums of its columns."""
    columns = "count(*), sum(amount), md5(string_agg(word, '' order by id))"
    return insist_as_application(f"select {columns} from ledger")


class Writer:
    """A client that inserts rows with consecutive numbers and lists the acknowledged ones."""

    def __init__(self) -> None:
        self.attempts = 0
        self.acknowledged: list[int] = []
        self.stopped = threading.Event()
        self.first = int(insist_as_application("select coalesce(max(id), 0) from written")) + 1
        self.thread = threading.Thread(target=self._write, daemon=True)
        self.thread.start()

    def _write(self) -> None:
        while not self.stopped.is_set():
            row = self.first + self.attempts
            self.attempts += 1
            try:
                run_as_application(f"insert into written values ({row})")
                self.acknowledged.append(row)
            except ClusterError:
                # The outcome is unknown. The next row has another number.
                pass
            self.stopped.wait(WRITE_INTERVAL)

    def stop(self) -> None:
        self.stopped.set()
        self.thread.join(WAIT_LIMIT)

    def lost_rows(self) -> list[int]:
        """Returns the rows that were acknowledged but are not in the table."""
        rows = set(map(int, insist_as_application("select id from written").split()))
        return [row for row in self.acknowledged if row not in rows]
