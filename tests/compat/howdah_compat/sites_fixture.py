"""The fixture "sites": a second site, the keeper of a major upgrade, and a rolling restart."""

import subprocess
from pathlib import Path
from typing import Any

from howdah_compat.fixtures import find_postgres
from howdah_compat.members import ADDRESSES, FOURTH, NAMES, Members
from howdah_compat.new_cluster import create_member, create_tables, edit_configuration, insert_rows
from howdah_compat.observer import Observer
from howdah_compat.process import poll
from howdah_compat.rest_api import parse_metrics, send
from howdah_compat.sql_client import insist_as_application, read_ledger
from howdah_compat.stored_state import read_state

ALL = (*NAMES, FOURTH)
OLD, NEW = 16, 18
UPGRADE = ("upgrade", "--to", str(NEW), "--max-pause", "5min")


def install(members: Members, *majors: int) -> None:
    """Makes these versions of PostgreSQL available to the members."""
    for major in majors:
        Path(f"{members.root}/postgresql-{major}").symlink_to(find_postgres(major).parent)
    members.member_env["HOWDAH_POSTGRESQL_BIN_DIR"] = f"{members.root}/postgresql-{{major}}/bin"


def create(members: Members) -> dict[str, Any]:
    """Kills the members during the restart. Returns what the cluster showed before it."""
    install(members, OLD)
    members.start()
    create_tables(members)
    create_member(members.root, members.program, FOURTH, "quorum")
    edit_configuration(members.root, FOURTH, "tags: {", "tags: { site: dr,")
    members.start(FOURTH)
    leader = members.wait_until_healthy(len(ALL))
    install(members, NEW)
    keeper = next(name for name in NAMES if name != leader)
    members.insist(*UPGRADE, "--keep-old", keeper, "--yes")
    members.wait_until_healthy(len(ALL))
    insert_rows(2001, 2100)
    seen = read_state(members)
    command = [str(members.program.binary), "restart", "--rolling", "--yes"]
    with subprocess.Popen(command, env=members.program.env, stdout=subprocess.DEVNULL) as client:
        has_begun = poll(lambda: is_restarting(members))
        members.kill(*ALL)
        client.kill()
    if not has_begun:
        raise members.error("the restart has not begun")
    return seen


def is_restarting(members: Members) -> bool:
    return "In progress: rolling restart" in members.program.run("list").out


def use(members: Members, observer: Observer) -> dict[str, Any]:
    """Returns what the cluster shows after its start, and then uses each stored feature."""
    install(members, OLD, NEW)
    members.start(*ALL)

    # The restart continues within an hour of the recording, and is ended as overdue after that.
    def has_ended(audit: list[Any]) -> bool:
        return any("rolling" in one["what"] and one["outcome"] for one in audit)

    members.wait_for(has_ended, "the stored restart has not ended", "audit")
    observer.values["the restart has ended"] = poll(lambda: not is_restarting(members))
    leader = members.wait_until_healthy(len(ALL))
    seen = read_state(members)
    observe_data(observer, "at the start")
    for one in members.insist("member", "list"):
        observer.values[f"site and vote of {one['name']}"] = [one["site"], one["vote"]]
    for finding in observer.command("~doctor", "doctor", expected_code=1)["findings"]:
        if finding["code"] in ("shared_place", "small_site"):
            observer.values[f"severity of {finding['code']}"] = finding["severity"]
    metrics = parse_metrics(send(f"http://{ADDRESSES[leader]['rest']}/metrics").body)
    observer.metrics["leader"] = {name: one for name, one in metrics.items() if "_site_" in name}

    observer.insist("upgrade --undo", "upgrade", "--undo", "--yes")
    members.wait_until_healthy(len(ALL))
    observe_data(observer, "after the undo")
    observer.insist("upgrade --dry-run", *UPGRADE, "--dry-run")
    observer.insist("switchover --site", "switchover", "--site", "dr", "--yes")
    observer.values["leader at the second site"] = members.wait_until_healthy(len(ALL))
    return seen


def observe_data(observer: Observer, moment: str) -> None:
    observer.values[f"rows {moment}"] = read_ledger()
    observer.values[f"version {moment}"] = insist_as_application("show server_version_num")[:2]
