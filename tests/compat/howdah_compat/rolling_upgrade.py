"""Upgrades the members of a cluster one by one while a client inserts rows."""

import json
import shutil
from pathlib import Path
from typing import Any

from howdah_compat.checksums import check_states
from howdah_compat.feature_level import stored_levels
from howdah_compat.fixtures import (
    DATA_PARTS,
    LOG_PARTS,
    STORED_CONFIGURATION,
    create_store,
    find_postgres,
    restored_members,
    write_configuration,
)
from howdah_compat.members import ADDRESSES, NAMES, Members
from howdah_compat.mixed_commands import check_commands
from howdah_compat.new_cluster import backup_section
from howdah_compat.process import WAIT_LIMIT, ClusterError, Program, poll
from howdah_compat.report import Log, Report
from howdah_compat.sql_client import Writer
from howdah_compat.stored_membership import compare_membership, read_membership
from howdah_compat.stored_operations import wait_for_backup
from howdah_compat.stored_state import compare_state, postgres_major, read_expected, read_state
from howdah_compat.versions import RecordedVersion

FIXTURE = "quorum"


def check_rolling_upgrade(
    version: RecordedVersion, old_binary: Path, binary: Path, report: Report, log: Log
) -> None:
    expected = read_expected(version.directory, FIXTURE)
    postgres_bin = find_postgres(postgres_major(expected))
    log("start with the old binary")
    with (
        restored_members(version.directory / "fixtures" / FIXTURE, *LOG_PARTS, *DATA_PARTS) as root,
        Members(root, old_binary, postgres_bin) as members,
    ):
        start(members)
        old_level = max(stored_levels(root).values())
        writer = Writer()
        try:
            first = select_first(members, members.wait_until_healthy())
            second, last = (name for name in NAMES if name != first)
            log(f"upgrade {first}, a standby")
            upgrade_agent(members, first, binary, report)
            roots = (expected["root"], root)
            compare_state(expected["seen"], read_state(members), roots, "one new member", report)
            # Each program talks to a member of the other version.
            clients = {first: old_binary, last: binary}
            check_commands(members, clients, "old leader", report)
            check_states(members, (last, first), "old leader", report)

            log(f"make {first} the leader and the Raft leader")
            # With early elections, the leader would pass the role of the Raft leader on.
            members.insist("edit-config", "-s", "failover_after=off", "--yes")
            move_leaders(members, first)
            check_commands(members, clients, "new leader", report)
            log("backup by an old standby, and verification by the new leader")
            # The old version may have resumed its first backup, which then does not count as good.
            members.insist("backup", "run", "--full", "--member", first)
            members.insist("backup", "run", "--member", last)
            members.insist("backup", "verify", "--member", first)
            check_members(members, report)
            check_states(members, (last, first), "new leader", report)

            log(f"upgrade {second}, and restart {last} with the old binary")
            upgrade(members, second, binary)
            upgrade(members, last, old_binary)
            check_states(members, (last, second), "one old member", report)
            levels = stored_levels(root)
            problem = f"was {old_level}, is {levels} while a member is old"
            report.check(max(levels.values()) == old_level, "feature level", problem)

            log(f"upgrade {last}")
            upgrade(members, last, binary)
        finally:
            writer.stop()
        check_rows(writer, report, log)
        check_histories(members, report)
        compare_membership(expected["seen"], read_membership(members), "new members", report)
        check_new_level(members, old_level, last, report)


def start(members: Members) -> None:
    """Starts the old version with backups, and ends the maintenance mode of the fixture."""
    create_store(members.root / "store")
    for name in NAMES:
        path = members.root / name / STORED_CONFIGURATION
        path.write_text(path.read_text() + backup_section(members.root / "store"))
    write_configuration(members.root)
    for name in NAMES:
        members.start(name, binary=install(members, name, members.binary))
    members.wait_for_quorum()
    members.insist("resume")
    members.wait_until_healthy()
    wait_for_backup(members)
    members.insist("backup", "key")


def select_first(members: Members, leader: str) -> str:
    """Selects the standby to upgrade first, which must be able to become the Raft leader.

    A Raft leader that stops transfers the leadership to the member with the longest log or, if
    several are equal, with the highest id. The member with the lowest id hardly ever receives it.
    """
    ids = {member["name"]: member["node_id"] for member in members.query("list")["members"]}
    return max((name for name in NAMES if name != leader), key=lambda name: ids[name])


def upgrade(members: Members, name: str, binary: Path) -> None:
    members.stop(name)
    members.start(name, binary=binary)
    members.wait_until_healthy()


def install(members: Members, name: str, binary: Path) -> Path:
    """Replaces a member's own copy of the program, as a package does. Returns its path."""
    path = members.root / f"{name}.howdah"
    shutil.copy(binary, f"{path}.new")
    return Path(f"{path}.new").replace(path)


def upgrade_agent(members: Members, name: str, binary: Path, report: Report) -> None:
    """Upgrades a member while its PostgreSQL and its old guard continue to run."""

    def entry(listed: list[Any]) -> Any:
        return next(member for member in listed if member["name"] == name)

    started = entry(members.insist("list")["members"])["postmaster_start"]
    install(members, name, binary)
    members.insist("restart", "--agents", name, "--yes")
    version = Program(binary).run("--version").out.split()[-1]
    members.wait_for(
        lambda listed: entry(listed)["howdah_version"] == version,
        f"{name} does not run version {version}",
        "member list",
    )
    members.wait_until_healthy()
    current = entry(members.insist("list")["members"])["postmaster_start"]
    report.check_equal("start of PostgreSQL after `restart --agents`", started, current)


def move_leaders(members: Members, name: str) -> None:
    """Makes a member the leader, and restarts the Raft leader until it has that role, too.

    An old Raft leader rejects the commands of a newer version. They reach the log, and thereby the
    old members, only if an upgraded member is the Raft leader.
    """
    for _ in range(16):
        leader = members.wait_until_healthy()
        status = members.wait_for(lambda status: status["raft_leader"], "no Raft leader")
        if leader != name:
            members.program.run("switchover", "--candidate", name, "--yes")
        elif status["raft_leader"] != name:
            members.stop(status["raft_leader"])
            members.start(status["raft_leader"])
        else:
            return
    raise ClusterError(f"{name} did not become the leader and the Raft leader")


def check_members(members: Members, report: Report) -> None:
    """Checks that all members are running, and that `howdah doctor` finds no error."""

    def errors() -> list[str]:
        findings = json.loads(members.program.run("doctor", "-o", "json").out)["findings"]
        return [finding["what"] for finding in findings if finding["severity"] == "error"]

    members.wait_until_healthy()
    exited = members.exited()
    report.check(not exited, "running members", f"exited: {exited}")
    # An election on a busy machine is an error, too, but it passes.
    found = [] if poll(lambda: not errors()) else errors()
    report.check(not found, "doctor", f"reports errors: {found}")


def check_rows(writer: Writer, report: Report, log: Log) -> None:
    lost = writer.lost_rows()
    log(f"{len(writer.acknowledged)} of {writer.attempts} inserts succeeded")
    report.check(len(writer.acknowledged) >= 10, "inserts", "fewer than 10")
    problem = f"{len(lost)} of {len(writer.acknowledged)} lost: {lost[:5]}"
    report.check(not lost, "acknowledged rows", problem)


def check_histories(members: Members, report: Report) -> None:
    def are_equal() -> bool:
        endpoints = [ADDRESSES[name]["control"] for name in NAMES]
        return (
            len({members.run("history", "-o", "json", "--endpoint", one) for one in endpoints}) == 1
        )

    report.check(poll(are_equal), "history", "differs between members")


def check_new_level(members: Members, old_level: int, name: str, report: Report) -> None:
    """Checks that no member can start with the old version by mistake after the upgrade.

    The log can contain commands that the old version does not know. Each member therefore writes a
    snapshot with the new feature level, which the old version rejects.
    """
    has_risen = poll(lambda: min(stored_levels(members.root).values()) > old_level)
    problem = f"was {old_level}, is {stored_levels(members.root)} after the upgrade"
    report.check(has_risen, "feature level", problem)
    members.stop(name)
    members.start(name)
    poll(members.exited, WAIT_LIMIT if has_risen else 0)
    code = members.running[name].poll()
    report.check(code, "old binary after the upgrade", f"does not refuse to start: {code}")
