"""Checks the stored witnesses, removed members, outages and drills, and a recovered group."""

import json
import shutil
from pathlib import Path
from typing import Any

from howdah_compat.fixtures import LOST_ARCHIVE, extract
from howdah_compat.members import ADDRESSES, Members
from howdah_compat.process import give_to_postgres, poll
from howdah_compat.report import Report
from howdah_compat.stored_state import Expected, contains

MEMBER_FIELDS = ("control_address", "witness", "zone", "leaving")
REFUSED = 78


def read_membership(members: Members) -> dict[str, Any]:
    """Returns what commands show of these data. It does not require a leader."""
    return {
        "members": members.insist("member", "list"),
        "extended_history": members.insist("history", "--extended"),
    }


def compare_membership(
    old: dict[str, Any], new: dict[str, Any], subject: str, report: Report
) -> None:
    """Compares two results of `read_membership`. Each start adds an outage."""
    recorded, current = (
        {one["name"]: [one[field] for field in MEMBER_FIELDS] for one in state["members"]}
        for state in (old, new)
    )
    report.check_equal(f"{subject}, member list", recorded, current)
    for kind in ("outage", "drill"):
        before, now = (
            [entry[kind] for entry in state["extended_history"] if entry[kind]]
            for state in (old, new)
        )
        missing = [one for one in before if not any(contains(other, one) for other in now)]
        report.check(not missing, f"{subject}, {kind}s", f"missing or changed: {missing}")


def check_witnesses(members: Members, expected: Expected, subject: str, report: Report) -> None:
    """A witness must continue with its own store, and not as a new node."""
    for witness in expected["seen"]["list"]["witnesses"]:
        name = witness["name"]
        members.insist("ready", "--endpoint", ADDRESSES[name]["control"])
        ids = {one["name"]: one["node_id"] for one in members.insist("list")["witnesses"]}
        report.check_equal(f"{subject}, witness {name}, node_id", witness["node_id"], ids.get(name))


def check_removed(members: Members, name: str, subject: str, report: Report) -> None:
    """A removed name is refused, even with a new store, until an operator adds it again."""

    def has_joined_or_exited() -> bool:
        listed = members.insist("member", "list")
        return name in members.exited() or any(one["name"] == name for one in listed)

    members.start(name)
    poll(has_joined_or_exited)
    item = f"{subject}, removed member {name}"
    report.check_equal(f"{item}, exit code", REFUSED, members.running[name].poll())
    members.stop(name)
    members.insist("member", "add", name)
    members.start(name)
    ok = poll(has_joined_or_exited) and name not in members.exited()
    report.check(ok, item, "does not join after `member add`")


def check_recovery(
    members: Members, fixture: Path, expected: Expected, subject: str, report: Report
) -> None:
    """A member that returns with its store from before the recovery must join the new group."""
    name, epoch = expected["lost"], expected["seen"]["list"]["epoch"]
    members.stop(name)
    shutil.rmtree(members.root / name / "raft")
    extract(fixture / LOST_ARCHIVE, members.root)
    give_to_postgres(members.root / name)
    members.start(name)

    def has_joined() -> bool:
        done = members.program.run("list", "-o", "json", "--endpoint", ADDRESSES[name]["control"])
        status = json.loads(done.out) if done.code == 0 else None
        return bool(status and status["quorum"] and status["epoch"] >= epoch)

    poll(lambda: name in members.exited() or has_joined())
    ok = name not in members.exited() and poll(has_joined, 60)
    report.check(ok, f"{subject}, lost member {name}", "does not join the recovered group")
