"""Creates clusters with a howdah binary and records their stored data as fixtures.

The fixture "async" has a log that was compacted into a snapshot, a failover with a lost
transaction, and a fenced member. Its settings, slots, schedules and backups are partly in the
snapshot, and partly in the log after it. The fixture "quorum" is in maintenance mode; a member has
an expired certificate, which it must renew when it starts.
"""

import http.client
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from howdah_compat.archive import write_archive, write_archives
from howdah_compat.fixtures import STORE, STORE_ARCHIVE, empty_store
from howdah_compat.members import ADDRESSES, NAMES, Members, with_descendants
from howdah_compat.new_cluster import (
    RENEWING_MEMBER,
    VALID_DAYS,
    backup_section,
    create_configuration,
    create_tables,
    insert_rows,
)
from howdah_compat.process import ClusterError, Program, poll, scratch_directory
from howdah_compat.report import Log
from howdah_compat.sql_client import read_ledger, run_as_application, run_as_superuser
from howdah_compat.stored_operations import FAR_FUTURE, read_operations, read_slots, wait_for_backup
from howdah_compat.stored_state import Expected, RestorePoint, read_state

# Enough for 5000 log entries, after which Howdah creates a snapshot.
REQUEST_LIMIT = 20_000


def record_data(binary: Path, directory: Path, log: Log) -> None:
    """Writes the directories `fixtures` and `expected`."""
    (directory / "expected").mkdir()
    for name, mode, create, more in (
        ("async", "off", create_async, backup_section(STORE)),
        ("quorum", "quorum", create_quorum, ""),
    ):
        log(f"fixture {name}")
        fixture = directory / "fixtures" / name
        with scratch_directory() as root, empty_store():
            create_configuration(root, Program(binary), mode, more)
            with Members(root, binary) as members:
                members.start()
                expected = create(members, log)
            if name == "quorum":
                expire_certificate(root, binary)
            text = json.dumps(expected, indent=1) + "\n"
            (directory / f"expected/{name}.json").write_text(text)
            write_archives(root, fixture, log)
            if more:
                write_archive(STORE, ["."], fixture / STORE_ARCHIVE, log)


def create_async(members: Members, log: Log) -> Expected:
    leader = members.wait_until_healthy()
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

    log("  switchover, and maintenance mode")
    members.run("switchover", "--candidate", "n2" if leader != "n2" else "n1", "--yes")
    leader = members.wait_until_healthy()
    members.run("pause")
    members.run("resume")
    members.wait_until_healthy()

    log("  settings, slots, a scheduled restart, and a full backup")
    create_slots(members)
    members.run("edit-config", "-p", "statement_timeout=1h", "-s", "ttl=5", "--yes")
    members.run("restart", "n1", "--pg-version", "99.0", "--scheduled", FAR_FUTURE, "--yes")
    wait_for_backup(members)
    members.run("backup", "key")
    leader = members.wait_until_healthy()

    log("  requests until the log is compacted")
    token = create_token("batch", "operator")
    send_until_snapshot(members, leader, token)
    members.run("token", "revoke", "batch")

    log("  an incremental backup, and further settings")
    insert_rows(2001, 2020)
    members.insist("backup", "run")
    members.run("config", "rollback", "2", "--yes")
    members.run("edit-config", "-p", "lock_timeout=1h", "-s", "primary_start_timeout=90", "--yes")

    log("  failure of the leader with a lost transaction")
    lose_transaction(members, leader)
    leader = members.wait_until_healthy(running=2, without=leader)
    members.start(*(name for name in NAMES if name not in members.running))
    leader = members.wait_until_healthy()

    log("  new passwords, a drill, further schedules, and a fenced member")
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
    expected = finish(members, tokens, fenced)
    expected["seen"] |= operations
    return {**expected, "slots": slots, "restore_point": point}


def create_slots(members: Members) -> None:
    """Creates permanent slots, and waits until the standbys have their copies."""
    logical = "slots.cdc={type: logical, database: postgres, plugin: test_decoding}"
    members.run("edit-config", "-s", "slots.barman.type=physical", "-s", logical, "--yes")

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
    insert_rows(2001, 2100)
    return finish(members, {"deploy": token}, None, pause=True)


def finish(
    members: Members, tokens: dict[str, str], fenced: str | None, pause: bool = False
) -> Expected:
    """Records what the cluster shows, and stops all members."""
    running = len(NAMES) - bool(fenced)
    leader = members.wait_until_healthy(running)
    run_as_superuser(members, leader, "checkpoint")
    if pause:
        members.run("pause")
    seen: dict[str, Any] = {**read_state(members), "ledger": read_ledger()}
    members.stop(*(name for name in NAMES if name != leader))
    members.stop(leader)
    return {"seen": seen, "tokens": tokens, "fenced": fenced, "root": str(members.root)}


def send_until_snapshot(members: Members, leader: str, token: str) -> None:
    """Sends requests whose conditions are not met. Each adds two entries to the log."""
    headers = {"Authorization": f"Bearer {token}"}
    body = json.dumps({"role": "replica"})
    for _ in range(REQUEST_LIMIT // 100):
        connection = http.client.HTTPConnection(ADDRESSES[leader]["rest"], timeout=20)
        for _ in range(100):
            connection.request("POST", "/restart", body, headers)
            connection.getresponse().read()
        connection.close()
        if all(any((members.root / name / "raft").glob("snap-*")) for name in NAMES):
            return
    raise ClusterError(f"no snapshot after {REQUEST_LIMIT} requests")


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
