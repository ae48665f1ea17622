"""Compares what a cluster shows of its stored data with what the recorded version showed."""

import base64
import json
from pathlib import Path
from typing import Any, NotRequired, TypedDict

from howdah_compat.contract import Observations
from howdah_compat.members import ADDRESSES, NAMES, Members
from howdah_compat.process import poll
from howdah_compat.report import Report
from howdah_compat.rest_api import send

# Fields with text for people. The wording can change, but the text must not disappear.
TEXTS = {"reason", "verdict", "loss", "bar", "text", "cause"}
MEMBER_FIELDS = ("host", "control_address", "api_url", "node_id", "tags", "fenced")
AUDIT_FIELDS = ("at", "who", "what", "outcome")
# The user name and password in the configuration files of the fixtures.
REST_CREDENTIALS = "ops:rest-today"
# The token whose creation all members have only in the file `recent` of their Raft stores.
RECENT_TOKEN = "only-in-recent"


class RestorePoint(TypedDict):
    time: str
    # The result of `read_ledger` at that time.
    ledger: str


class Expected(TypedDict):
    """The contents of expected/*.json."""

    # The results of `read_state`, `read_operations`, `read_membership` and `read_ledger`.
    seen: dict[str, Any]
    # Valid tokens, by name.
    tokens: dict[str, str]
    # The member that is fenced.
    fenced: str | None
    # The directory of the members, which is a part of some paths.
    root: str
    # The result of `read_slots`, and a time that can be restored.
    slots: NotRequired[dict[str, str]]
    restore_point: NotRequired[RestorePoint]
    # A member that was removed, and one whose store from before a recovery is in the fixture.
    removed: NotRequired[str]
    lost: NotRequired[str]
    # The results of the commands that the recorded version ran on the restored fixture.
    commands: NotRequired[Observations]


def read_state(members: Members) -> dict[str, Any]:
    """Returns all stored data that commands and REST show. It does not require a leader."""
    history = members.insist("history")
    events = members.run("events", "-o", "json").splitlines()
    return {
        "list": members.insist("list"),
        "history": history,
        "lost": members.insist("history", "--lost"),
        "events": [json.loads(event) for event in events],
        "config": members.insist("show-config"),
        "tokens": members.insist("token", "list"),
        "audit": members.insist("audit"),
        "explain": {
            str(change["epoch"]): members.insist("explain", str(change["epoch"]))
            for change in history
        },
        "rest_history": json.loads(send(f"http://{ADDRESSES[NAMES[0]]['rest']}/history").body),
    }


def wait_for_tokens(members: Members, expected: Expected) -> None:
    """Killed members apply their last entries only when a new Raft leader has committed them."""

    def has_all() -> bool:
        return expected["tokens"].keys() <= {one["name"] for one in members.insist("token", "list")}

    poll(has_all)


def contains(new: Any, old: Any) -> bool:
    """Returns whether a value contains everything that the old one contains."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(
            key in new
            and (bool(new[key]) == bool(value) if key in TEXTS else contains(new[key], value))
            for key, value in old.items()
        )
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(contains, new, old))
    return bool(old == new)


def compare_state(
    old: dict[str, Any], new: dict[str, Any], root: tuple[str, Path], subject: str, report: Report
) -> None:
    """Compares two results of `read_state`. `root` is the old and the new directory."""

    def check(ok: object, item: str, problem: str) -> None:
        report.check(ok, f"{subject}, {item}", problem)

    compare_status(old["list"], new["list"], subject, report)
    history = {change["epoch"]: change for change in new["history"]}
    for change in old["history"]:
        epoch = change["epoch"]
        current = history.get(epoch, {})
        check(contains(current, change), f"history, epoch {epoch}", f"was {change}, is {current}")
        lines = new["explain"].get(str(epoch), {}).get("lines")
        check(lines, f"explain {epoch}", "returns no lines")

    # A new event replaces the oldest one if the limit is reached.
    events = {event["index"]: event for event in new["events"]}
    kept = [event for event in old["events"] if event["index"] >= min(events, default=0)]
    changed = [event for event in kept if not contains(events.get(event["index"], {}), event)]
    problem = f"{len(changed)} of {len(kept)} missing or changed: {changed[:2]}"
    check(kept and not changed, "events", problem)

    for key, value in old["config"].items():
        if key != "pause":
            current = new["config"].get(key)
            # The `false` that nobody has written becomes the new default when the level has risen.
            is_new_default = key == "synchronous_mode_strict" and current is True
            check(
                current == value or is_new_default, f"setting {key}", f"was {value}, is {current}"
            )

    tokens = {token["name"]: token for token in new["tokens"]}
    for token in old["tokens"]:
        current = tokens.get(token["name"], {})
        same = all(current.get(field) == token[field] for field in token if field != "state")
        check(same, f"token {token['name']}", f"was {token}, is {current}")
    unknown = tokens.keys() - {token["name"] for token in old["tokens"]}
    check(not unknown, "tokens", f"unknown: {sorted(unknown)}")

    missing = missing_audit_entries(old["audit"], new["audit"])
    check(not missing, "audit", f"{len(missing)} entries missing or changed: {missing[:2]}")

    rescued = json.loads(json.dumps(old["lost"]["rescues"]).replace(root[0], str(root[1])))
    current = new["lost"]["rescues"]
    missing = [one for one in rescued if not any(contains(other, one) for other in current)]
    check(not missing, "history --lost", f"missing: {missing}")

    # The third column is a text for people.
    old_rows, new_rows = (
        [[row[0], row[1], *row[3:]] for row in state["rest_history"]] for state in (old, new)
    )
    check(new_rows[: len(old_rows)] == old_rows, "REST /history", f"is {new['rest_history']}")


def compare_status(old: Any, new: Any, subject: str, report: Report) -> None:
    for field in ("scope", "system_identifier"):
        report.check_equal(f"{subject}, {field}", old[field], new[field])
    problem = f"decreased from {old['epoch']} to {new['epoch']}"
    report.check(new["epoch"] >= old["epoch"], f"{subject}, epoch", problem)
    # The rest of the value names the synchronous standbys, which can change.
    old_mode, new_mode = (status["synchronous_mode"].split(":")[0] for status in (old, new))
    report.check_equal(f"{subject}, synchronous_mode", old_mode, new_mode)
    members = {member["name"]: member for member in new["members"]}
    # With a witness, one server is a spare, and Howdah can choose another one at any time.
    fields = MEMBER_FIELDS if old.get("witnesses") else (*MEMBER_FIELDS, "raft_role")
    for member in old["members"]:
        current = members.get(member["name"], {})
        for field in fields:
            item = f"{subject}, member {member['name']}, {field}"
            report.check_equal(item, member[field], current.get(field))


def missing_audit_entries(old: list[Any], new: list[Any]) -> list[Any]:
    """Returns the entries that are not in the new audit log.

    Howdah keeps 1000 entries and first removes those of the principal with the most entries. In
    the older fixtures, that is the token "batch".
    """
    present = {tuple(entry[field] for field in AUDIT_FIELDS) for entry in new}
    return [
        entry
        for entry in old
        if "batch" not in entry["who"]
        and tuple(entry[field] for field in AUDIT_FIELDS) not in present
    ]


def check_credentials(tokens: dict[str, str], subject: str, report: Report) -> None:
    """Checks that the stored tokens and the password for REST are valid."""
    url = f"http://{ADDRESSES[NAMES[0]]['rest']}"
    restart = {"role": "primary", "restart_pending": True}
    # A viewer must not restart PostgreSQL. For an operator, no restart is pending.
    accepted = {"grafana": (403,), RECENT_TOKEN: (403,), "deploy": (200, 503)}
    for name, token in tokens.items():
        code, _, body = send(f"{url}/restart", "POST", restart, token)
        problem = f"request returned {code} {body}"
        report.check(code in accepted[name], f"{subject}, token {name} over REST", problem)
    # Without credentials, the response is 401.
    basic = base64.b64encode(REST_CREDENTIALS.encode()).decode()
    code = send(f"{url}/restart", "POST", restart, authorization=f"Basic {basic}").code
    item = f"{subject}, password in restapi.authentication"
    report.check(code in accepted["deploy"], item, f"request returned {code}")


def read_expected(version: Path, fixture: str) -> Expected:
    expected: Expected = json.loads((version / f"expected/{fixture}.json").read_text())
    return expected


def postgres_major(expected: Expected) -> int:
    """Returns the major version of the PostgreSQL data in the fixture."""
    version: int = expected["seen"]["list"]["members"][0]["server_version"]
    return version // 10000
