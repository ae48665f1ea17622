"""Uses settings, schedules, slots and backups, causes problems, and records the results."""

import re
import shutil
from itertools import chain
from pathlib import Path

from howdah_compat.fixtures import create_store
from howdah_compat.members import ADDRESSES, NAMES, Members
from howdah_compat.membership_scenario import observe_membership
from howdah_compat.new_cluster import (
    backup_section,
    create_configuration,
    create_tables,
    insert_rows,
)
from howdah_compat.observer import Observer
from howdah_compat.process import Program, scratch_directory, write_private
from howdah_compat.situations import TTL_MARGIN, observe_doctor, observe_situation
from howdah_compat.sql_client import read_ledger, run_as_superuser
from howdah_compat.stored_operations import FAR_FUTURE, wait_for_backup
from howdah_compat.webhook import Webhook, webhook

TTL = 4 + TTL_MARGIN
PAST = "2020-05-01T02:00:00Z"
PATRONI_FILE = """\
scope: main
name: n1
etcd3: { hosts: 127.0.0.1:2379 }
restapi: { listen: 127.0.0.1:8008, connect_address: 127.0.0.1:8008 }
postgresql: { listen: 127.0.0.1:5432, connect_address: 127.0.0.1:5432, data_dir: /srv/data }
"""


def observe_operations(observer: Observer) -> None:
    binary = observer.program.binary
    with scratch_directory() as root, webhook() as receiver:
        observe_without_cluster(observer, root)
        create_store(root / "store")
        more = backup_section(root / "store") + f"notifications: {{ url: '{receiver.url}' }}\n"
        create_configuration(root, Program(binary), "off", more, ttl=f"{TTL}s")
        with Members(root, binary) as members:
            observer.program = members.program
            members.start()
            create_tables(members)
            token = members.insist("token", "create", "script", "--role", "admin")["token"]
            observe_backups(observer, members)
            observe_settings(observer, members, token)
            observe_schedules(observer, members, token)
            observe_restore(observer, members)
            roles = current_roles(members)
            observe_problems(observer, members, roles)
            observe_notifications(observer, receiver)
            observe_membership(observer, members, *roles)


def current_roles(members: Members) -> dict[str, str]:
    """Waits until the cluster is healthy. Returns the members' descriptions, the leader first."""
    leader = members.wait_until_healthy()
    first, second = (name for name in NAMES if name != leader)
    return {leader: "leader", first: "first standby", second: "second standby"}


def observe_without_cluster(observer: Observer, root: Path) -> None:
    observer.log("import, init from a backup, and doctor without a cluster")
    path = root / "patroni.yml"
    write_private(path, PATRONI_FILE)
    done = observer.program.run("import", str(path), "--partners", "127.0.0.2,127.0.0.3")
    observer.exit_codes["import"] = done.code
    for section in re.findall(r"^(\w+):", done.out, re.MULTILINE):
        observer.values[f"import writes the key {section}"] = True
    observer.exit_code("import of a missing file", "import", str(root / "missing.yml"))
    init = ("init", "--scope", "main", "n1=10.0.0.1", "--from-backup", "/srv/backups")
    observer.command("init --from-backup", *init, "--at", PAST, cwd=root)
    observe_doctor(observer, "[no member]", {}, "--endpoint", "127.0.0.1:1")
    write_private(path, "scope: main\nnmae: n1\n")
    observe_doctor(observer, "[invalid file]", {}, "-c", str(path))


def task(observer: Observer, members: Members, name: str, *options: str) -> None:
    """Runs a command that is a task. It is refused while a scheduled one is running."""
    document = members.insist(*name.split(), *options)
    observer.structure.add(name, document)
    observer.values[f"{name}: done"] = document["done"]


def observe_backups(observer: Observer, members: Members) -> None:
    observer.log("backups")
    wait_for_backup(members)
    observe_situation(observer, members, "key not exported", current_roles(members))
    observer.command("backup key", "backup", "key")
    insert_rows(2001, 2050)
    task(observer, members, "backup run")
    for name in ("verify", "expire", "drill"):
        task(observer, members, f"backup {name}")
    observer.exit_code("backup run on an unknown member", "backup", "run", "--member", "unknown")

    def observe_list(trial: Observer) -> None:
        listed = trial.command("backup list [after a drill]", "backup", "list")
        for backup in listed["backups"][:2]:
            trial.values[f"backup list [after a drill]: current {backup['type']}"] = backup[
                "current"
            ]

    observer.settled(observe_list, "[after a drill]")


def observe_settings(observer: Observer, members: Members, token: str) -> None:
    observer.log("settings and slots")
    command, exit_code = observer.command, observer.exit_code
    change = ("edit-config", "-s", "primary_start_timeout=90", "-p", "work_mem=6MB")
    command("edit-config --dry-run", *change, "--dry-run")
    exit_code("edit-config without --yes and without a terminal", *change)
    observer.values["version after edit-config"] = command("edit-config", *change, "-y")["version"]
    exit_code("edit-config of an unknown key", "edit-config", "-s", "unknown=1", "--yes")
    exit_code("edit-config with an invalid value", "edit-config", "-p", "work_mem=much", "--yes")
    configuration = str(members.root / NAMES[0] / "howdah.yml")
    key = "bootstrap.dcs.postgresql.parameters.work_mem"
    command("config explain of an overridden key", "config", "explain", key, "-c", configuration)
    command("config rollback", "config", "rollback", "1", "--yes")
    exit_code("config rollback to an unknown version", "config", "rollback", "99", "--yes")

    url = f"http://{ADDRESSES[members.wait_until_healthy()]['rest']}"
    settings = members.insist("show-config")
    observer.operation("PUT /config", url, "PUT", "/config", {**settings, "ttl": TTL + 1}, token)
    observer.operation("PATCH /config", url, "PATCH", "/config", {"ttl": TTL}, token)
    observer.operation("PATCH /config, invalid", url, "PATCH", "/config", {"ttl": "x"}, token)
    observer.operation("PATCH /config without a token", url, "PATCH", "/config", {"ttl": TTL})

    path = members.root / "change.yml"
    path.write_text("slots: { barman: { type: physical } }\n")
    apply = ("edit-config", "--apply", str(path), "-p", "max_connections=70", "--yes")
    command("edit-config", *apply)
    observer.values["slots in show-config"] = command("show-config", "show-config")["slots"]
    versions = command("config history", "config", "history")
    changes = [version["changes"] for version in versions]
    for one in chain.from_iterable(changes):
        if one["key"] == "ttl":
            one.update({side: without_margin(one[side]) for side in ("old", "new")})
    observer.values["changes in config history"] = changes


def without_margin(ttl: str) -> str:
    return str(int(ttl) - TTL_MARGIN)


def observe_schedules(observer: Observer, members: Members, token: str) -> None:
    observer.log("scheduled operations")
    roles = current_roles(members)
    leader, standby, _ = roles
    url = f"http://{ADDRESSES[leader]['rest']}"
    switchover = {"leader": leader, "candidate": standby}
    for path, body, field in (
        ("/switchover", switchover, "scheduled_at"),
        ("/restart", {}, "schedule"),
    ):
        for kind, time in (("past", PAST), ("first", FAR_FUTURE), ("second", FAR_FUTURE)):
            name, request = f"{kind} scheduled {path}", {**body, field: time}
            observer.operation(
                name, url, "POST", path, request, token, with_message=kind == "first"
            )
        observer.operation(f"DELETE {path}", url, "DELETE", path, token=token, with_message=True)

    later = ("--scheduled", FAR_FUTURE, "--yes")
    observer.command("switchover --scheduled", "switchover", "--candidate", standby, *later)
    observer.command("restart --scheduled", "restart", standby, "--pending", *later)
    observer.exit_code("second switchover --scheduled", "switchover", *later)
    observe_situation(observer, members, "pending restart", roles)
    for operation in ("switchover", "restart"):
        observer.command("flush", "flush", operation)
    observer.exit_code("flush without a schedule", "flush", "restart")
    observer.command("restart --rolling", "restart", "--pending", "--rolling", "--yes")


def observe_restore(observer: Observer, members: Members) -> None:
    observer.log("restore")
    leader = members.wait_until_healthy()
    ledger = read_ledger()
    run_as_superuser(members, leader, "select pg_create_restore_point('before')")
    insert_rows(2051, 2100)
    observer.exit_code("restore --cancel without a restore", "restore", "--cancel")
    observer.exit_code("restore before the first backup", "restore", "--at", PAST, "-y")
    observer.command("restore --dry-run", "restore", "--latest", "--dry-run")
    configuration = str(members.root / leader / "howdah.yml")
    private = ("--to-dir", str(members.root / "before"), "-c", configuration, "--dry-run")
    observer.command("restore --to-dir --dry-run", "restore", "--latest", *private)
    task(observer, members, "restore", "--to-name", "before", "--yes")
    members.wait_until_healthy()
    observer.values["restore --to-name restores the rows"] = read_ledger() == ledger
    wait_for_backup(members)
    roles = current_roles(members)
    remove_kept_data(observer, members, *list(roles)[1:])
    observe_situation(observer, members, "restored", roles)
    observer.command("~backup list after a restore", "backup", "list")
    history = members.insist("history")
    observer.values["history has a restore"] = any(one["kind"] == "restore" for one in history)
    task(observer, members, "restore --discard", "--yes")


def remove_kept_data(observer: Observer, members: Members, *standbys: str) -> None:
    """A standby that was copied instead of rewound can keep its data, and reports that."""
    for name in standbys:
        kept = members.root / name / "data.diverged"
        if kept.exists():
            observer.log(f"  removing the previous data of {name}")
            shutil.rmtree(kept)


def observe_problems(observer: Observer, members: Members, roles: dict[str, str]) -> None:
    """Ends without a majority: only the leader is running."""
    leader, first, second = roles
    # The leader reports the data that a restore has kept until its next check of the disk.
    members.insist("doctor")
    observe_situation(observer, members, "healthy", roles)
    members.insist("pause")
    observe_situation(observer, members, "maintenance mode", roles)
    members.insist("resume")
    members.insist("fence", first, "--yes")
    observe_situation(observer, members, "first standby fenced", roles)
    members.stop(first)
    observe_situation(observer, members, "first standby stopped", roles)
    members.stop(second)
    members.wait_for(lambda status: not status["writable"], f"{leader} remains writable")
    observe_situation(observer, members, "no majority", roles)
    (members.root / "store").chmod(0)
    observer.command("~backup list without a store", "backup", "list", expected_code=1)
    (members.root / "store").chmod(0o700)


def observe_notifications(observer: Observer, receiver: Webhook) -> None:
    for event in ("leader_changed", "outage_ended"):
        observer.structure.add(f"notification {event}", receiver.first(event))
    # Which problem is the first to last long enough depends on the timing.
    problem = receiver.first("problem")
    observer.structure.add("~notification problem", problem)
    observer.values["a notification of a problem has a remedy"] = bool(problem["remedy"])
