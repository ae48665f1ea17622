"""The fixture "stores": two stores, an election that has fetched WAL, and a revoked viewer."""

from typing import Any

from howdah_compat.fixtures import STORE, create_store, find_postgres
from howdah_compat.members import ADDRESSES, NAMES, Members
from howdah_compat.new_cluster import (
    backup_section,
    create_tables,
    edit_configuration,
    insert_rows,
    run_pki,
)
from howdah_compat.observer import Observer
from howdah_compat.rest_api import parse_metrics, send
from howdah_compat.sql_client import read_ledger, run_as_superuser
from howdah_compat.stored_state import read_state

MAJOR = 15
STORES = ("first", "second")
# The keys of a viewer. They are below `pki`, so that the fixture keeps them.
REVOKED = "pki/revoked"


def create(members: Members) -> dict[str, Any]:
    """Returns what the cluster showed before it was stopped."""
    for store in STORES:
        create_store(STORE / store)
    section = backup_section(STORE / "first", is_recorded=True)
    section += f"  second: {{ destination_path: {STORE / 'second'} }}\n"
    for name in NAMES:
        edit_configuration(members.root, name, "bootstrap:\n", f"{section}bootstrap:\n")
    start(members)
    create_tables(members)
    wait_for_backups(members)
    fetch_wal(members)

    leader = members.wait_until_healthy()
    run_as_superuser(members, leader, "create table restore_point as select now()")
    insert_rows(2101, 2200)
    run_pki(members.root, members.program, "issue", "viewer", "revoked")
    members.insist("token", "revoke", "--certificate", "revoked")
    run_as_superuser(members, leader, "checkpoint")
    seen = read_state(members)
    members.stop(*(name for name in NAMES if name != leader))
    members.stop(leader)
    return seen


def start(members: Members) -> str:
    """Returns the leader."""
    members.member_env["HOWDAH_POSTGRESQL_BIN_DIR"] = str(find_postgres(MAJOR))
    members.start()
    return members.wait_until_healthy()


def wait_for_backups(members: Members) -> Any:
    """Waits until both stores can be restored, and no task is running."""

    def is_idle(listed: Any) -> bool:
        stores = (listed, listed.get("second") or {})
        has_ended = all(task["ended"] for task in listed["tasks"])
        return has_ended and all(store.get("recoverable_since") for store in stores)

    return members.wait_for(is_idle, "a store has no backup, or a task is running", "backup list")


def fetch_wal(members: Members) -> None:
    """Lets a standby win an election with rows that only fenced members have."""
    donor = members.wait_until_healthy()
    other, candidate = (name for name in NAMES if name != donor)
    members.insist("fence", candidate, "--yes")
    insert_rows(2001, 2100)
    rows = read_ledger()
    for name in (other, donor):
        members.insist("fence", name, "--yes")
    members.insist("unfence", candidate, "--yes")
    members.wait_for(lambda status: status["leader"] == candidate, f"{candidate} does not lead")
    for name in (other, donor):
        members.insist("unfence", name, "--yes")
    if "fetches" not in members.log(candidate).read_text() or read_ledger() != rows:
        raise members.error(f"{candidate} has not fetched the last rows")


def use(members: Members, observer: Observer) -> dict[str, Any]:
    """Returns what the cluster shows after its start, and then restores from the second store."""
    leader = start(members)
    seen = read_state(members)
    observer.values["rows at the start"] = read_ledger()
    revoked = {"HOWDAH_KEYS": str(members.root / REVOKED)}
    observer.exit_code("list with a revoked certificate", "list", env=revoked)

    listed = wait_for_backups(members)
    observer.insist("~backup list", "backup", "list")
    for name, store in zip(STORES, (listed, listed["second"]), strict=True):
        observer.values[f"{name} store"] = [store["destination"], store["recoverable_since"]]
        observer.insist(f"~backup verify --store {name}", "backup", "verify", "--store", name)
    metrics = parse_metrics(send(f"http://{ADDRESSES[leader]['rest']}/metrics").body)
    observer.metrics["leader"] = {name: one for name, one in metrics.items() if "_store_" in name}

    time = run_as_superuser(members, members.wait_until_healthy(), "table restore_point")
    observer.insist("~restore", "restore", "--at", time, "--store", "second", "--yes")
    members.wait_until_healthy(running=1)
    observer.values["restored rows"] = read_ledger()
    return seen
