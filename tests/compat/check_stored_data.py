"""Checks that a howdah binary can use the data that a recorded version stored."""

import argparse
import sys
from pathlib import Path
from typing import Any

from howdah_compat.compare import compare
from howdah_compat.feature_fixtures import FEATURE_FIXTURES, use_fixture
from howdah_compat.fixtures import (
    DATA_PARTS,
    FIXTURES,
    LOG_PARTS,
    find_postgres,
    restored_members,
    restored_store,
)
from howdah_compat.members import NAMES, Members
from howdah_compat.report import Log, Report, progress_log, run_checks
from howdah_compat.sql_client import insist_as_application, read_ledger
from howdah_compat.stored_membership import (
    check_recovery,
    check_removed,
    check_witnesses,
    compare_membership,
    read_membership,
)
from howdah_compat.stored_operations import (
    check_restore,
    compare_operations,
    read_operations,
    read_slots,
)
from howdah_compat.stored_state import (
    Expected,
    check_credentials,
    compare_state,
    postgres_major,
    read_expected,
    read_state,
    wait_for_tokens,
)
from howdah_compat.versions import ROOT

LONG_TTL = 10


def check_log(fixture: Path, expected: Expected, binary: Path, report: Report) -> None:
    """Starts a cluster without the PostgreSQL data. It shows the log, but has no leader."""
    subject = f"{fixture.name}, log only"
    old = {**expected["seen"], "lost": {"rescues": []}}
    with restored_members(fixture, *LOG_PARTS) as root, Members(root, binary) as members:
        members.start()
        members.wait_for_quorum()
        wait_for_tokens(members, expected)
        compare_state(old, read_state(members), (expected["root"], root), subject, report)
        if "backups" in old:
            compare_operations(old, read_operations(members), subject, report)
        check_credentials(expected["tokens"], subject, report)
        if "members" in old:
            compare_membership(old, read_membership(members), subject, report)
            check_witnesses(members, expected, subject, report)
        if "lost" in expected:
            check_recovery(members, fixture, expected, subject, report)
        if "removed" in expected:
            check_removed(members, expected["removed"], subject, report)


def lengthen_lease(members: Members, settings: dict[str, Any]) -> None:
    """The older fixtures would change their leader after each stall of a busy machine."""
    if settings["ttl"] < LONG_TTL:
        members.insist("edit-config", "-s", f"ttl={LONG_TTL}", "-s", "failover_after=off", "--yes")
        settings["ttl"] = LONG_TTL


def check_cluster(
    fixture: Path, expected: Expected, binary: Path, postgres_bin: Path, report: Report, log: Log
) -> None:
    """Starts a cluster with all data, uses it, and starts it a second time."""
    name, old, fenced = fixture.name, expected["seen"], expected["fenced"]
    with (
        restored_members(fixture, *LOG_PARTS, *DATA_PARTS) as root,
        Members(root, binary, postgres_bin) as members,
    ):
        roots = (expected["root"], root)
        members.start()
        status = members.wait_for_quorum()
        if old["list"]["pause"]:
            # `pause` is false until the leader has started; `pause_wanted` is the stored value.
            report.check(status["pause_wanted"], f"{name}, maintenance mode", "has ended")
            members.insist("resume")
        lengthen_lease(members, old["config"])
        leader = members.wait_until_healthy(running=len(NAMES) - bool(fenced))
        compare_state(old, read_state(members), roots, name, report)
        check_credentials(expected["tokens"], name, report)
        report.check_equal(f"{name}, rows", old["ledger"], read_ledger())
        if "slots" in expected:
            report.check_equal(f"{name}, slots", expected["slots"], read_slots(members, leader))
        if fenced:
            members.insist("unfence", fenced, "--yes")
            members.wait_until_healthy()
            for member in old["list"]["members"]:
                member["fenced"] = False
        insist_as_application("insert into written values (1000000) on conflict do nothing")

        log(f"{name}: switchover, and restart of all members")
        members.insist("switchover", "--yes")
        members.wait_until_healthy()
        codes = members.stop(*members.running)
        report.check_equal(f"{name}, exit codes", [0] * len(codes), codes)
        members.start()
        members.wait_until_healthy()
        compare_state(old, read_state(members), roots, f"{name}, second start", report)
        if "members" in old:
            compare_membership(old, read_membership(members), f"{name}, second start", report)
            check_witnesses(members, expected, f"{name}, second start", report)
        if "restore_point" in expected:
            compare_operations(old, read_operations(members), f"{name}, second start", report)
            log(f"{name}: restore from the recorded backup")
            check_restore(members, expected, name, report)


def end_maintenance_without_leader(members: Members) -> None:
    """A leader in maintenance mode can write without a lease, so an operator must rule that out."""

    def has_resumed(status: Any) -> bool:
        if status["pause_wanted"]:
            members.program.run("resume")
        elif status["pause"]:
            members.program.run("failover", "--leader-is-stopped", "--yes")
        return bool(status["quorum"]) and not status["pause_wanted"] and not status["pause"]

    members.wait_for(has_resumed, "maintenance mode does not end")


def check_without_leader(
    fixture: Path, expected: Expected, binary: Path, postgres_bin: Path, report: Report
) -> None:
    """Starts a cluster without its last leader, which returns when the others accept writes."""
    subject, missing = f"{fixture.name}, one member missing", expected["seen"]["history"][-1]["to"]
    with (
        restored_members(fixture, *LOG_PARTS, *DATA_PARTS) as root,
        Members(root, binary, postgres_bin) as members,
    ):
        members.start(*(name for name in NAMES if name != missing))
        end_maintenance_without_leader(members)
        members.wait_until_healthy(running=len(NAMES) - 1, without=missing)
        lengthen_lease(members, expected["seen"]["config"])
        report.check_equal(f"{subject}, rows", expected["seen"]["ledger"], read_ledger())
        insist_as_application("insert into written values (1000000) on conflict do nothing")
        members.start(missing)
        members.wait_until_healthy()
        compare_state(
            expected["seen"], read_state(members), (expected["root"], root), subject, report
        )


def check(version: Path, binary: Path, report: Report) -> None:
    log = progress_log()
    fixtures = [(version / "fixtures" / name, read_expected(version, name)) for name in FIXTURES]
    for fixture, expected in fixtures:
        log(f"{fixture.name}: start with the log only")
        with restored_store(fixture, "backups" in expected["seen"]):
            check_log(fixture, expected, binary, report)
    for fixture, expected in fixtures:
        postgres_bin = find_postgres(postgres_major(expected))
        log(f"{fixture.name}: start with all data")
        with restored_store(fixture, "backups" in expected["seen"]):
            check_cluster(fixture, expected, binary, postgres_bin, report, log)
        if fixture.name == "quorum":
            log(f"{fixture.name}: start without the last leader")
            recorded = read_expected(version, fixture.name)
            check_without_leader(fixture, recorded, binary, postgres_bin, report)
    for name in FEATURE_FIXTURES:
        if (fixture := version / "fixtures" / name).exists():
            log(f"{name}: start with all data")
            expected = read_expected(version, name)
            compare(
                expected["commands"], use_fixture(fixture, expected, binary, report, log), report
            )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="howdah binary to check")
    parser.add_argument("version", help="recorded version, for example 654b183")
    args = parser.parse_args()
    report = Report()
    return run_checks(
        report,
        lambda: check(ROOT / args.version, args.binary, report),
        f"stored data of {args.version}",
    )


if __name__ == "__main__":
    sys.exit(main())
