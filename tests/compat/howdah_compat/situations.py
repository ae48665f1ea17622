"""Records what the commands, REST and the metrics show of a cluster in one situation."""

import json
import re
from collections import Counter
from typing import Any

from howdah_compat.members import ADDRESSES, Members
from howdah_compat.observer import Observer
from howdah_compat.rest_api import parse_metrics, send

# The contract contains the ttl that the scenario has set: 4 s, and briefly 5 s. Such a lease can
# expire on a busy machine. The scenario adds these seconds, and subtracts them from the results.
TTL_MARGIN = 8
STATUS_FIELDS = (
    *("lease", "writable", "quorum", "quorum_reached", "quorum_size"),
    *("synchronous_mode", "pause", "pause_wanted"),
)
MEMBER_FIELDS = (
    *("role", "state", "raft_role", "open_for_clients", "fenced"),
    *("pending_restart", "replication_state"),
)
REST_PATHS = (
    *("/primary", "/replica", "/read-only", "/health", "/liveness", "/readiness"),
    *("/writable", "/patroni", "/cluster", "/config", "/history", "/explain"),
)
REST_FIELDS = ("role", "state", "pause", "pending_restart", "cluster_unlocked")
# Metrics whose value follows from the situation.
GAUGES = (
    *("patroni_postgres_running", "patroni_primary", "patroni_replica", "patroni_is_paused"),
    *("patroni_postgres_streaming", "patroni_cluster_unlocked", "patroni_pending_restart"),
    *("patroni_postgres_state", "howdah_writable", "howdah_raft_quorum", "howdah_raft_voters"),
    *("howdah_troubles", "howdah_member_up", "howdah_wal_archive_gap"),
    *("howdah_members", "howdah_member_fenced", "howdah_witness_up"),
)


def observe_situation(
    observer: Observer, members: Members, situation: str, roles: dict[str, str]
) -> None:
    """`roles` assigns each member a description, because the leader differs between runs."""
    observer.log(f"situation: {situation}")
    tag = f"[{situation}]"

    def observe(trial: Observer) -> None:
        observe_status(trial, tag, roles)
        observe_doctor(trial, tag, roles)
        for command in ("explain", "history"):
            trial.command(f"{command} {tag}", command)
        for name, role in roles.items():
            if name in members.running:
                url = f"http://{ADDRESSES[name]['rest']}"
                observe_rest(trial, f"{role} {tag}", url, roles)
                observe_metrics(trial, f"{role} {tag}", url, roles)

    observer.settled(observe, tag)


def observe_status(observer: Observer, tag: str, roles: dict[str, str]) -> None:
    status = observer.command(f"list {tag}", "list") or {}
    observer.values[f"list {tag}: leader"] = roles.get(status.get("leader", ""))
    for field in STATUS_FIELDS:
        observer.values[f"list {tag}: {field}"] = status.get(field)
    observer.values[f"list {tag}: ttl_ms"] = status.get("ttl_ms", 0) - TTL_MARGIN * 1000
    for field in ("state", "level"):
        observer.values[f"list {tag}: summary, {field}"] = status.get("summary", {}).get(field)
    scheduled = (f"{one['operation']} {one['at']}" for one in status.get("scheduled", []))
    observer.values[f"list {tag}: scheduled"] = sorted(scheduled)
    for member in status.get("members", []):
        subject = f"list {tag}: {roles[member['name']]}"
        for field in MEMBER_FIELDS:
            observer.values[f"{subject}, {field}"] = member.get(field)
        observer.values[f"{subject}, number of troubles"] = len(member["troubles"])


def observe_doctor(observer: Observer, tag: str, roles: dict[str, str], *options: str) -> None:
    document = observer.command(f"doctor {tag}", "doctor", *options, expected_code=1) or {}
    observer.values[f"doctor {tag}: healthy"] = document.get("healthy")
    for finding in describe_findings(document.get("findings", []), roles):
        observer.values[f"doctor {tag}: {finding}"] = True


def describe_findings(findings: list[Any], roles: dict[str, str]) -> list[str]:
    """Describes each finding without its wording, for example "warning 2 about the cluster"."""
    counts: Counter[tuple[str, str]] = Counter()
    descriptions = []
    for finding in findings:
        # Advice must not stand in for a recorded warning that has disappeared.
        if finding["what"] and finding["remedy"] and not finding.get("advice"):
            subject = "machine" if finding["local"] else roles.get(finding["member"], "cluster")
            key = (finding["severity"], subject)
            counts[key] += 1
            descriptions.append(f"{finding['severity']} {counts[key]} about the {subject}")
    return descriptions


def observe_rest(observer: Observer, subject: str, url: str, roles: dict[str, str]) -> None:
    responses = {path: observer.query(subject, url, path) for path in REST_PATHS}
    if responses["/patroni"].code == responses["/cluster"].code == 200:
        own = json.loads(responses["/patroni"].body)
        for field in REST_FIELDS:
            if field in own:
                observer.values[f"/patroni of the {subject}: {field}"] = own[field]
        for member in json.loads(responses["/cluster"].body)["members"]:
            name = f"/cluster of the {subject}: {roles[member['name']]}"
            observer.values[name] = [member.get("role"), member.get("state")]


def observe_metrics(observer: Observer, subject: str, url: str, roles: dict[str, str]) -> None:
    text = send(f"{url}/metrics").body
    observer.metrics[subject] = parse_metrics(text)
    for name, labels, value in re.findall(r"^(\w+)\{(.*)\} (\S+)$", text, re.MULTILINE):
        if name in GAUGES:
            member = re.search(r'member="(\w+)"', labels)
            about = f", {roles[member[1]]}" if member else ""
            observer.values[f"metric of the {subject}: {name}{about}"] = float(value)
