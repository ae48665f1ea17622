"""Creates clusters with a howdah binary and records their stored data as fixtures.

The clusters "async" and "quorum" were recovered from the loss of their majority, at which Howdah
writes a snapshot. `feature_fixtures` lists the others.

The fixture "async" has a failover with a lost transaction, a fenced member, a witness and a removed
member. Its settings, slots, schedules, outages and backups are partly in the snapshot, and partly
in the log after it. Its members were killed, so their last transactions are in the file `recent`.

In the fixture "quorum", a lost member was removed after the recovery. It is in maintenance mode; a
member has an expired certificate, which it must renew when it starts.
"""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from howdah_compat.archive import merge_archives, write_archive, write_archives
from howdah_compat.feature_fixtures import FEATURE_FIXTURES, WITH_BACKUPS, use_fixture
from howdah_compat.fixtures import LOST_ARCHIVE, SHARED_ARCHIVE, STORE, empty_store
from howdah_compat.members import ADDRESSES, FOURTH, NAMES, WITNESS, Members, with_descendants
from howdah_compat.new_cluster import (
    RENEWING_MEMBER,
    VALID_DAYS,
    add_member,
    add_witness,
    backup_section,
    create_configuration,
    create_tables,
    insert_rows,
)
from howdah_compat.process import ClusterError, Program, poll, scratch_directory
from howdah_compat.recent_file import require_only_in_recent
from howdah_compat.report import Log, Report
from howdah_compat.sql_client import read_ledger, run_as_application, run_as_superuser
from howdah_compat.stored_membership import read_membership
from howdah_compat.stored_operations import FAR_FUTURE, read_operations, read_slots, wait_for_backup
from howdah_compat.stored_state import RECENT_TOKEN, Expected, RestorePoint, read_state

# The directory for the copy of a lost member's store.
BEFORE_RECOVERY = "before-recovery"


def record_data(binary: Path, directory: Path, log: Log) -> None:
    """Writes the directories `fixtures` and `expected`. Skips the fixtures that exist."""
    (directory / "expected").mkdir(exist_ok=True)
    for name, mode, create, more in (
        ("async", "off", create_async, backup_section(STORE, is_recorded=True)),
        ("quorum", "quorum", create_quorum, ""),
    ):
        fixture = directory / "fixtures" / name
        if fixture.exists():
            continue
        log(f"fixture {name}")
        with scratch_directory() as root, empty_store():
            create_configuration(root, Program(binary), mode, more)
            with Members(root, binary) as members:
                members.start()
                expected = create(members, log)
            fixture.mkdir(parents=True)
            if name == "quorum":
                expire_certificate(root, binary)
                lost = [f"{expected['lost']}/raft"]
                write_archive(root / BEFORE_RECOVERY, lost, fixture / LOST_ARCHIVE, log)
                shutil.rmtree(root / BEFORE_RECOVERY)
            text = json.dumps(expected, indent=1) + "\n"
            (directory / f"expected/{name}.json").write_text(text)
            write_archives(root, fixture, log)
            if more:
                write_archive(STORE, ["."], fixture / "store.tar.zst", log)
    for name in FEATURE_FIXTURES:
        if not (directory / f"expected/{name}.json").exists():
            record_feature(binary, directory, name, log)
    if not (directory / "fixtures" / SHARED_ARCHIVE).exists():
        merge_archives(directory / "fixtures", log)


def record_feature(binary: Path, directory: Path, name: str, log: Log) -> None:
    log(f"fixture {name}")
    fixture, (create, _), report = directory / "fixtures" / name, FEATURE_FIXTURES[name], Report()
    with scratch_directory() as root, empty_store():
        create_configuration(root, Program(binary), "quorum")
        with Members(root, binary) as members:
            seen = create(members)
        fixture.mkdir(parents=True, exist_ok=True)
        write_archives(root, fixture, log)
        if name in WITH_BACKUPS:
            write_archive(STORE, ["."], fixture / "store.tar.zst", log)
    expected: Expected = {"seen": seen, "tokens": {}, "fenced": None, "root": str(root)}
    expected["commands"] = use_fixture(fixture, expected, binary, report, log)
    if report.failures:
        raise ClusterError(f"the version does not show what it has stored: {report.failures}")
    (directory / f"expected/{name}.json").write_text(json.dumps(expected, indent=1) + "\n")


def create_async(members: Members, log: Log) -> Expected:
    create_tables(members)

    def create_token(name: str, role: str, *options: str) -> str:
        token: str = members.query("token", "create", name, "--role", role, *options)["token"]
        return token

    tokens = {
        "grafana": create_token("grafana", "viewer"),
        "deploy": create_token("deploy", "operator", "--days", VALID_DAYS),
    }
    create_token("revoked", "admin")
    members.run("token", "revoke", "revoked")

    log("  a removed member, a witness, a drill, a switchover, and maintenance mode")
    change_members_and_leader(members)

    log("  settings, slots, a scheduled restart, and a full backup")
    create_slots(members)
    members.run("edit-config", "-p", "statement_timeout=1h", "-s", "ttl=11", "--yes")
    members.run("restart", "n1", "--pg-version", "99.0", "--scheduled", FAR_FUTURE, "--yes")
    wait_for_backup(members)

    log("  a recovery, which writes all this into a snapshot")
    recover_with_all(members)

    log("  an incremental backup, and further settings")
    insert_rows(2001, 2020)
    members.insist("backup", "run")
    members.run("config", "rollback", "2", "--yes")
    members.run("edit-config", "-p", "lock_timeout=1h", "-s", "primary_start_timeout=90", "--yes")

    log("  failure of the leader with a lost transaction")
    wait_for_voters(members)
    leader = members.wait_until_healthy()
    lose_transaction(members, leader)
    leader = members.wait_until_healthy(running=2, without=leader)
    members.start(*(name for name in NAMES if name not in members.running))
    leader = members.wait_until_healthy()

    log("  new passwords, a restore drill, further schedules, and a fenced member")
    members.run("rotate-passwords")
    point = create_restore_point()
    members.insist("backup", "drill")
    fenced = next(name for name in reversed(NAMES) if name != leader)
    members.run("switchover", "--scheduled", FAR_FUTURE, "--yes")
    members.run("restart", "n2", "--scheduled", FAR_FUTURE, "--yes")
    members.run("fence", fenced, "--yes")

    def is_stopped(status: Any) -> bool:
        states = {member["name"]: member["state"] for member in status["members"]}
        return bool(states[fenced] == "stopped")

    members.wait_for(is_stopped, f"{fenced} is not stopped")
    operations = read_operations(members)
    slots = read_slots(members, members.wait_until_healthy(running=2))
    leader = members.wait_until_healthy(running=2)
    run_as_superuser(members, leader, "checkpoint")
    expected = describe(members, tokens, fenced)
    # This comes last, because the file `recent` has room for only 128 transactions.
    tokens[RECENT_TOKEN] = create_token(RECENT_TOKEN, "viewer")
    expected["seen"]["tokens"] = members.insist("token", "list")
    kill_with_recent_transactions(members)
    expected["seen"] |= operations
    return {**expected, "slots": slots, "restore_point": point}


def change_members_and_leader(members: Members) -> None:
    add_member(members, FOURTH, "off", backup_section(STORE, is_recorded=True))
    remove_fourth(members)
    add_witness(members)
    wait_for_backup(members)
    members.insist("drill", "switchover", "--yes")
    leader = members.wait_until_healthy()
    members.run("switchover", "--candidate", "n2" if leader != "n2" else "n1", "--yes")
    members.wait_until_healthy()
    members.run("pause")
    members.run("resume")
    members.wait_until_healthy()


def create_slots(members: Members) -> None:
    """Creates permanent slots, and waits until the standbys have their copies."""
    logical = "slots.cdc={type: logical, database: postgres, plugin: test_decoding}"
    members.run("edit-config", "-s", "slots.barman.type=physical", "-s", logical, "--yes")
    wait_for_slots(members)


def wait_for_slots(members: Members) -> None:
    def has_copies() -> bool:
        count = "select count(*) from pg_replication_slots where slot_name in ('barman', 'cdc')"
        try:
            return all(run_as_superuser(members, name, count) == "2" for name in NAMES)
        except ClusterError:
            return False  # A standby restarts to load its copy.

    if not poll(has_copies):
        raise members.error("not all members have the permanent slots")
    members.wait_until_healthy()


def create_restore_point() -> RestorePoint:
    """Returns a time after a change of timeline. Rows are inserted before and after it."""
    insert_rows(2021, 2050)
    point: RestorePoint = {"time": run_as_application("select now()"), "ledger": read_ledger()}
    insert_rows(2051, 2100)
    return point


def create_quorum(members: Members, log: Log) -> Expected:
    members.wait_until_healthy()
    create_tables(members)
    token = members.query("token", "create", "deploy", "--role", "operator")["token"]
    log("  switchover, and failure of the leader")
    members.run("switchover", "--yes")
    leader = members.wait_until_healthy()
    members.kill(leader)
    members.wait_until_healthy(running=2, without=leader)
    members.start(leader)
    members.wait_until_healthy()
    log("  loss of the majority, recovery, and removal of a lost member")
    lost = recover(members)
    insert_rows(2001, 2100)
    leader = members.wait_until_healthy()
    run_as_superuser(members, leader, "checkpoint")
    members.run("pause")
    expected = describe(members, {"deploy": token}, None)
    members.stop(*(name for name in NAMES if name != leader))
    members.stop(leader)
    return {**expected, "lost": lost}


def lose_majority(members: Members) -> list[str]:
    """Kills all members except the leader, and returns their names."""
    leader = members.wait_until_healthy()
    lost = sorted(members.running.keys() - {leader})
    members.kill(*lost)
    members.wait_for(lambda status: not status["writable"], f"{leader} remains writable")
    return lost


def recover_with_all(members: Members) -> None:
    """Recovers the cluster with its leader alone, and waits until the others have returned."""
    lost = lose_majority(members)
    members.insist("recover", "--lost", ",".join(lost), "--yes")
    members.start(*lost)
    members.insist("ready", "--endpoint", ADDRESSES[WITNESS]["control"])
    wait_for_slots(members)


def recover(members: Members) -> str:
    """Recovers the cluster with its leader alone. Returns the member whose old store it keeps."""
    add_member(members, FOURTH, "quorum")
    members.wait_until_healthy(running=4)
    lost = [name for name in lose_majority(members) if name != FOURTH]
    shutil.copytree(
        members.root / lost[0] / "raft",
        members.root / BEFORE_RECOVERY / lost[0] / "raft",
        ignore=shutil.ignore_patterns("lock", "control"),
    )
    members.insist("recover", "--lost", ",".join([*lost, FOURTH]), "--yes")
    members.start(*lost)
    members.wait_until_healthy()
    remove_fourth(members)
    wait_for_voters(members)
    return lost[0]


def wait_for_voters(members: Members) -> None:
    def has_three(listed: Any) -> bool:
        return sum(member["vote"] == "voter" for member in listed) == 3

    members.wait_for(has_three, "the number of voters is not 3", "member list")


def remove_fourth(members: Members) -> None:
    """Removes the member. The fixture keeps only its configuration and its certificate."""
    members.insist("member", "remove", FOURTH, "--yes")
    if FOURTH in members.running:
        members.stop(FOURTH)
    home = members.root / FOURTH
    subprocess.run(["rm", "-r", home / "raft", *home.glob("data*")], check=True)


def describe(members: Members, tokens: dict[str, str], fenced: str | None) -> Expected:
    """Records what the cluster shows."""
    seen = {**read_state(members), **read_membership(members), "ledger": read_ledger()}
    if not any(entry["outage"] for entry in seen["extended_history"]):
        raise members.error("the history has no outage")
    root = str(members.root)
    return {"seen": seen, "tokens": tokens, "fenced": fenced, "root": root, "removed": FOURTH}


def kill_with_recent_transactions(members: Members) -> None:
    """An orderly stop would move the transactions from the file `recent` to the database."""
    names = list(members.running)
    for name in names:
        members.wait_for(
            lambda tokens: any(token["name"] == RECENT_TOKEN for token in tokens),
            f"{name} lacks the last token",
            f"token list --endpoint {ADDRESSES[name]['control']}",
        )
    members.kill(*names)
    for name in names:
        require_only_in_recent(members.root / name / "raft", RECENT_TOKEN.encode())


def lose_transaction(members: Members, leader: str) -> None:
    """Commits a transaction that no standby receives, and kills the leader."""
    receivers = [
        pid
        for name in NAMES
        if name != leader
        for pid in with_descendants(members.running[name].pid)
        if b"walreceiver" in Path(f"/proc/{pid}/cmdline").read_bytes()
    ]
    for pid in receivers:
        os.kill(pid, signal.SIGSTOP)
    try:
        run_as_application("insert into written select -n from generate_series(1, 3) n")
    finally:
        members.kill(leader)
        for pid in receivers:
            # The receivers exit before they read the WAL that is still in their sockets.
            os.kill(pid, signal.SIGTERM)
            os.kill(pid, signal.SIGCONT)


def expire_certificate(root: Path, binary: Path) -> None:
    """Replaces a certificate by an expired one, as if the member was stopped for months."""
    issue = ["pki", "issue", "member", RENEWING_MEMBER, "--host", "127.0.0.1", "--days", "30"]
    issue += ["--dir", f"{root}/pki", "--out", f"{root}/expired"]
    command = ["faketime", "-f", "-100d", str(binary.resolve()), *issue]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    for name in ("tls.crt", "tls.key"):
        # Writing to the existing file keeps its owner and mode.
        (root / RENEWING_MEMBER / "tls" / name).write_bytes((root / "expired" / name).read_bytes())
    shutil.rmtree(root / "expired")
