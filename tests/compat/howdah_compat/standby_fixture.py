"""The fixture "standby": a standby cluster, and the PostgreSQL that it follows."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from howdah_compat.fixtures import find_postgres
from howdah_compat.members import ADDRESSES, NAMES, SOURCE, Members
from howdah_compat.new_cluster import create_empty_tables, edit_configuration
from howdah_compat.observer import Observer
from howdah_compat.process import ClusterError, give_to_postgres, poll
from howdah_compat.sql_client import read_ledger, run_as_postgres, run_as_superuser
from howdah_compat.stored_state import read_state

MAJOR = 15
HOST, PORT = ADDRESSES[SOURCE]["postgres"].split(":")
PASSWORD = "migrate-today"


@contextmanager
def running_source(members: Members, more_options: str = "") -> Iterator[None]:
    """Creates the source's data unless it exists."""
    home, programs = members.root / SOURCE, find_postgres(MAJOR)
    members.member_env["HOWDAH_POSTGRESQL_BIN_DIR"] = str(programs)
    (home / "data.sock").mkdir(parents=True)
    give_to_postgres(home)
    pg_ctl = (f"{programs}/pg_ctl", "-D", f"{home}/data")
    if not (home / "data").exists():
        run_as_postgres(*pg_ctl, "init", "-o", "-U postgres -E UTF8 --no-locale -k --wal-segsize 1")
    options = f"-h {HOST} -p {PORT} -k {home}/data.sock -c wal_keep_size=8MB {more_options}"
    run_as_postgres(*pg_ctl, "start", "-l", f"{home}/log", "-o", options)
    try:
        yield
    finally:
        run_as_postgres(*pg_ctl, "stop")


def replicate_row(members: Members, row: int) -> None:
    """Inserts a row at the source, and waits until each member has it."""
    run_as_superuser(members, SOURCE, f"insert into ledger values ({row}, 7, 'source')")

    def has_arrived() -> bool:
        query = f"select id from ledger where id = {row}"
        try:
            return all(run_as_superuser(members, name, query) for name in NAMES)
        except ClusterError:
            return False

    if not poll(has_arrived):
        raise members.error(f"row {row} of the source has not reached all members")


def create(members: Members) -> dict[str, Any]:
    """Returns what the cluster showed before it was stopped."""
    for name in NAMES:
        for section, key in (
            ("dcs", f"standby_cluster: {{ host: {HOST}, port: {PORT} }}"),
            ("authentication", f"replication: {{ username: migrate, password: {PASSWORD} }}"),
        ):
            edit_configuration(members.root, name, f" {section}:\n", f" {section}:\n    {key}\n")
    with running_source(members):
        role = f"create role migrate login replication password '{PASSWORD}'"
        run_as_superuser(members, SOURCE, role)
        create_empty_tables(members, SOURCE)
        members.start()
        replicate_row(members, 1)
        members.insist("switchover", "--yes")
        replicate_row(members, 2)
        seen = read_state(members)
        members.stop(*NAMES)
    return seen


def is_following(status: Any) -> bool:
    return bool(status["quorum"]) and all(one["state"] == "streaming" for one in status["members"])


def use(members: Members, observer: Observer) -> dict[str, Any]:
    """Returns what the cluster shows after its start, and then promotes it without a loss."""
    with running_source(members):
        members.start()
        replicate_row(members, 3)
        status = members.wait_for(is_following, "not all members follow the source")
        observer.values["roles"] = sorted(one["role"] for one in status["members"])
        observer.values["state"] = status["summary"]["state"]
        seen = read_state(members)
        observer.exit_code("promote while the source runs", "promote", "--yes")
    observer.insist("promote", "promote", "--yes")
    members.wait_until_healthy()
    observer.values["rows after the promotion"] = read_ledger()
    return seen
