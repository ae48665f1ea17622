"""Tries a rolling upgrade of a cluster that is too old for one, while a client inserts rows."""

import subprocess
from pathlib import Path

from howdah_compat.feature_level import stored_levels
from howdah_compat.fixtures import DATA_PARTS, LOG_PARTS, find_postgres, restored_members
from howdah_compat.members import ADDRESSES, NAMES, Members
from howdah_compat.process import Program, poll
from howdah_compat.report import Log, Report
from howdah_compat.rolling_upgrade import FIXTURE, check_rows, install, start
from howdah_compat.sql_client import Writer, run_as_superuser
from howdah_compat.stored_state import postgres_major, read_expected
from howdah_compat.versions import RecordedVersion

REFUSED = 1
# The members must say what to do.
ADVICE = "0.6.0"
STARTED = "select pg_postmaster_start_time()"


def check_refused_upgrade(
    version: RecordedVersion, old_binary: Path, binary: Path, report: Report, log: Log
) -> None:
    postgres_bin = find_postgres(postgres_major(read_expected(version.directory, FIXTURE)))
    with (
        restored_members(version.directory / "fixtures" / FIXTURE, *LOG_PARTS, *DATA_PARTS) as root,
        Members(root, old_binary, postgres_bin) as members,
    ):
        start(members)
        old_levels = stored_levels(root)
        leader = members.wait_until_healthy()
        first = next(name for name in NAMES if name != leader)
        writer = Writer()
        try:
            log("install the new program everywhere, and let it restart the agents")
            for name in NAMES:
                install(members, name, binary)
            done = Program(binary).run("restart", "--agents", "--yes", env=members.program.env)
            report.check_equal("exit code of `restart --agents`", REFUSED, done.code)
            report.check(ADVICE in done.err, "`restart --agents`", f"gives no advice: {done.err}")

            log("let the old program restart the agents")
            check_new_agent(members, first, binary, writer, report)

            log(f"restart the service of {first}")
            members.stop(first)
            members.start(first, binary=binary)
            await_refusal(members, first, binary, writer, report)
            has_server = (root / first / "data/postmaster.pid").exists()
            report.check(not has_server, f"PostgreSQL of {first}", "was started")
            report.check_equal("leader", leader, members.wait_until_healthy(running=2))
            report.check_equal("feature levels", old_levels, stored_levels(root))

            log(f"return {first} to the old version")
            members.stop(first)
            members.start(first)
            members.wait_until_healthy()

            log("stop all members, and start them with the new program")
            members.stop(*NAMES)
            members.start(binary=binary)
            members.wait_until_healthy()
        finally:
            writer.stop()
        check_rows(writer, report, log)


def check_new_agent(
    members: Members, first: str, binary: Path, writer: Writer, report: Report
) -> None:
    """The restart gets no further than its first member, whose PostgreSQL continues to run."""
    started = run_as_superuser(members, first, STARTED)
    command = [str(members.binary), "restart", "--agents", "--yes"]
    with subprocess.Popen(command, env=members.program.env, stdout=subprocess.DEVNULL) as client:
        try:
            await_refusal(members, first, binary, writer, report)
        finally:
            client.terminate()
    members.insist("restart", "--cancel")
    versions = {one["name"]: one["howdah_version"] for one in members.insist("member", "list")}
    others = [name for name in NAMES if name != first and versions[name] == versions[first]]
    report.check_equal("further members with the new version", [], others)
    report.check_equal("start of PostgreSQL", started, run_as_superuser(members, first, STARTED))


def await_refusal(
    members: Members, name: str, binary: Path, writer: Writer, report: Report
) -> None:
    """Waits until the member says why it does nothing, and checks that writes continue."""

    def gives_advice() -> bool:
        # Older programs show only the name of the problem, and refer to this command.
        endpoint = ADDRESSES[name]["control"]
        listed = Program(binary).run("list", "--endpoint", endpoint, env=members.program.env)
        return "stop all members" in " ".join(listed.out.split())

    report.check(poll(gives_advice), f"`howdah list` on {name}", "does not say what to do")
    wanted = len(writer.acknowledged) + 10
    has_written = poll(lambda: len(writer.acknowledged) >= wanted)
    report.check(has_written, f"writes after the refusal of {name}", "do not continue")
