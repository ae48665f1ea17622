"""Checks the stored versions of the settings, the schedules, the slots and the backups."""

from typing import Any

from howdah_compat.members import Members
from howdah_compat.report import Report
from howdah_compat.sql_client import read_ledger, run_as_superuser
from howdah_compat.stored_state import Expected, contains

DOUBT = "may lack pages"
FAR_FUTURE = "2090-05-01T02:00:00Z"


def read_operations(members: Members) -> dict[str, Any]:
    """Returns what commands show of these data. It does not require a leader."""
    return {
        "versions": members.insist("config", "history"),
        "scheduled": members.insist("list")["scheduled"],
        "backups": members.insist("backup", "list"),
    }


def compare_operations(
    old: dict[str, Any], new: dict[str, Any], subject: str, report: Report
) -> None:
    """Compares two results of `read_operations`. The schedule can have added backups since."""

    def check_all(item: str, recorded: list[Any], current: list[Any]) -> None:
        missing = [one for one in recorded if not any(contains(other, one) for other in current)]
        report.check(not missing, f"{subject}, {item}", f"missing or changed: {missing}")

    # The release notes say why such backups of earlier versions no longer count as good.
    doubted = {one["label"] for one in new["backups"]["backups"] if one.get("flaw") == DOUBT}
    for backup in old["backups"]["backups"]:
        if backup["label"] in doubted:
            backup["flaw"] = DOUBT
    if all(one["label"] in doubted for one in old["backups"]["backups"]):
        old["backups"]["recoverable_since"] = new["backups"]["recoverable_since"]

    check_all("config history", old["versions"], new["versions"])
    check_all("scheduled operations", old["scheduled"], new["scheduled"])
    for field in ("backups", "tasks"):
        check_all(f"backup list, {field}", old["backups"][field], new["backups"][field])
    for field in ("destination", "archive", "recoverable_since", "store_error"):
        item = f"{subject}, backup list, {field}"
        report.check_equal(item, old["backups"][field], new["backups"][field])


def read_slots(members: Members, leader: str) -> dict[str, str]:
    """Returns the permanent slots, and how many inserts the logical one has to deliver."""
    slots = (
        "select slot_name, slot_type, plugin, database from pg_replication_slots "
        "where slot_name not like 'howdah%' order by 1"
    )
    inserts = (
        "select count(*) from pg_logical_slot_peek_changes('cdc', null, null) "
        "where data like 'table public.ledger: INSERT%'"
    )
    return {
        "slots": run_as_superuser(members, leader, slots),
        "inserts": run_as_superuser(members, leader, inserts),
    }


def wait_for_backup(members: Members) -> None:
    """Waits until the store has a backup of the present history, and no task is running."""

    def is_idle(listed: Any) -> bool:
        has_backup = any(backup["current"] for backup in listed["backups"])
        return has_backup and all(task["ended"] for task in listed["tasks"])

    members.wait_for(is_idle, "no backup, or a task is running", "backup list")


def check_restore(members: Members, expected: Expected, subject: str, report: Report) -> None:
    """Restores a time that needs the recorded backups, their key, and WAL of two timelines."""
    point = expected["restore_point"]
    # The verification also fails if the WAL of the new version does not continue the archive.
    members.insist("backup", "verify")
    label = expected["seen"]["backups"]["backups"][-1]["label"]
    members.insist("restore", "--at", point["time"], "--from", label, "--yes")
    members.wait_until_healthy(running=1)
    report.check_equal(f"{subject}, restored rows", point["ledger"], read_ledger())
