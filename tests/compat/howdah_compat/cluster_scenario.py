"""Uses a running cluster as programs and operators do, and records the results."""

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from howdah_compat.contract import CHANGING
from howdah_compat.demo import DemoCluster, demo_cluster
from howdah_compat.grpc_api import read_grpc_api
from howdah_compat.observer import Observer
from howdah_compat.process import ClusterError, poll, write_private
from howdah_compat.rest_api import parse_metrics, send
from howdah_compat.tools_scenario import observe_tools

IS_STANDBY = "select pg_is_in_recovery()"
SYNCHRONOUS_PATHS = [
    "/sync",
    "/synchronous",
    "/quorum",
    "/async",
    "/read-only-sync",
    "/read-only-quorum",
    "/replica",
    "/cluster",
]


def observe_clusters(observer: Observer, rest_paths: list[str]) -> None:
    """Runs the scenario with asynchronous, and a part of it with synchronous replication."""
    with demo_cluster(observer.program) as cluster:
        with watched_list(observer, cluster):
            observe_rest_queries(observer, cluster, rest_paths)
            observe_queries(observer, cluster)
            observe_connections(observer, cluster)
            tokens = observe_tokens(observer, cluster)
            observe_rest_operations(observer, cluster, tokens)
            observe_leader_changes(observer, cluster)
            observe_maintenance(observer, cluster)
            observe_credentials(observer, cluster, tokens)
            observe_records(observer, cluster)
        observe_tools(observer, cluster)
        for mode in ("on", "quorum"):
            observer.log(f"synchronous_mode: {mode}")
            # An early election would follow each stall of a busy machine.
            settings = ("-s", f"synchronous_mode={mode}", "-s", "failover_after=off")
            cluster.insist("edit-config", *settings, "--yes")
            observe = partial(observe_synchronous_mode, cluster=cluster, mode=mode)
            observer.settled(observe, f"synchronous_mode {mode}")


@contextmanager
def watched_list(observer: Observer, cluster: DemoCluster) -> Iterator[None]:
    """Runs `list --watch` during the scenario, to observe values that exist only briefly."""
    path = cluster.directory / "watched"
    with path.open("w") as output:
        watch = subprocess.Popen(
            [observer.program.binary, "list", "-W", "-o", "json"],
            env=observer.program.env,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.DEVNULL,
        )
        try:
            yield
        finally:
            watch.terminate()
            watch.wait(10)
    # The last line can be incomplete.
    for line in path.read_text().splitlines()[:-1]:
        observer.structure.add(f"{CHANGING}list --watch during changes", json.loads(line))


def observe_rest_queries(observer: Observer, cluster: DemoCluster, rest_paths: list[str]) -> None:
    observer.log("REST requests that only read")
    observer.structure.add("demo", cluster.access)
    observer.settled(lambda trial: query_members(trial, cluster, rest_paths))


def query_members(observer: Observer, cluster: DemoCluster, rest_paths: list[str]) -> None:
    roles = cluster.wait_until_healthy()
    urls = {
        "leader": cluster.rest_url(roles.leader),
        "standby": cluster.rest_url(roles.standbys[0]),
    }
    for path in rest_paths:
        for method in ("GET", "HEAD", "OPTIONS"):
            for role, url in urls.items():
                observer.query(role, url, path, method)
    for role, url in urls.items():
        observer.metrics[role] = parse_metrics(send(f"{url}/metrics").body)


def observe_queries(observer: Observer, cluster: DemoCluster) -> None:
    observer.log("gRPC, and commands that only read")
    endpoint = cluster.access["endpoint"].partition(",")[0]
    observer.grpc = read_grpc_api(endpoint, Path(cluster.access["keys"]))
    roles = cluster.wait_until_healthy()
    # The member must answer within 2 s, and needs longer the more it has logged.
    # The keys are names of files, and that of PostgreSQL contains the day of the week.
    logs = observer.insist("~logs", "logs", roles.standbys[0], "-n", "5") or {}
    observer.values["logs has lines of howdah.log"] = bool(logs.get("howdah.log"))
    observer.exit_code("logs of an unknown member", "logs", "unknown")
    status = observer.command("list", "list")
    members = {member["name"]: member for member in status["members"]}
    for role, member in (("the leader", roles.leader), ("a standby", roles.standbys[0])):
        for field in ("role", "state"):
            observer.values[f"{field} of {role} in list"] = members[member][field]
    for field in ("lease", "synchronous_mode"):
        observer.values[f"{field} in list"] = status.get(field)
    for name in ("topology", "events", "show-config", "doctor", "version", "dsn"):
        observer.command(name, name)
    history = observer.command("history", "history")
    observer.values["kind of the first change in history"] = history[0].get("kind")
    observer.command("explain", "explain", "1")
    observer.command("explain", "explain")
    observer.command("history --lost", "history", "--lost")
    observer.command("haproxy config", "haproxy", "config")
    observer.command("pgbouncer config", "pgbouncer", "config")
    for output in ("yaml", "table"):
        observer.exit_code(f"list -o {output}", "list", "-o", output)
    observer.stream("list --watch", "list", "-W")
    observer.stream("list -w", "list", "-w", "1", lines=2)
    observer.stream("events --follow", "events", "--follow", lines=3)


def observe_connections(observer: Observer, cluster: DemoCluster) -> None:
    observer.log("connections to PostgreSQL")
    program = observer.program
    user = ("-U", "demo", "-d", "demo")
    for output in ("libpq", "uri", "jdbc", "npgsql"):
        dsn = program.run("dsn", "--format", output, *user).out
        start = re.match(r"[A-Za-z:]+[=/]", dsn)
        observer.values[f"dsn --format {output} begins with"] = start[0] if start else dsn[:20]

    password = {"PGPASSFILE": str(cluster.directory / "demo/pgpass")}
    for role in ("primary", "replica", "any"):
        done = program.run("psql", "-r", role, *user, "--", "-AtXc", IS_STANDBY, env=password)
        observer.exit_codes[f"psql -r {role}"] = done.code
        if role != "any":
            value = done.out.strip() or done.err.strip()[:80]
            observer.values[f"psql -r {role}: pg_is_in_recovery()"] = value
    psql = subprocess.run(
        ["psql", "-AtX", cluster.access["write_dsn"], "-c", IS_STANDBY],
        check=False,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    observer.values["read-write port: pg_is_in_recovery()"] = psql.stdout.strip()


def observe_tokens(observer: Observer, cluster: DemoCluster) -> dict[str, str]:
    """Creates a token for each role, and uses one as a script on another machine does."""
    observer.log("tokens and configuration")
    tokens = {
        role: observer.command(
            "token create", "token", "create", f"t-{role}", "--role", role, "--days", "30"
        )["token"]
        for role in ("viewer", "operator", "admin")
    }
    start = re.match(r"[a-z]+_", tokens["viewer"])
    observer.values["tokens begin with"] = start[0] if start else None
    observer.command("token list", "token", "list")

    member = cluster.wait_until_healthy().standbys[0]
    env = observer.program.env
    keys = env.pop("HOWDAH_KEYS")
    token_file = cluster.directory / "token"
    write_private(token_file, tokens["viewer"])
    token = {"HOWDAH_TOKEN_FILE": str(token_file), "HOWDAH_CA": f"{keys}/ca.crt"}
    observer.exit_code("list with HOWDAH_TOKEN_FILE and HOWDAH_CA", "list", env=token)
    observer.exit_code("fence with the token of a viewer", "fence", member, "--yes", env=token)
    endpoint = env.pop("HOWDAH_ENDPOINT")
    configuration = cluster.access["members"][0]["config"]
    observer.exit_code("list with HOWDAH_CONFIG", "list", env={"HOWDAH_CONFIG": configuration})
    env.update(HOWDAH_KEYS=keys, HOWDAH_ENDPOINT=endpoint)

    for key in ("ttl", "postgresql.listen"):
        observer.command("config explain", "config", "explain", key, "-c", configuration)
    observer.command("config check", "config", "check", "--running", configuration)
    return tokens


def change_leader(cluster: DemoCluster, change: Callable[[str, str], None]) -> None:
    """Calls `change` with the leader and a candidate until the candidate is the leader.

    If the machine is busy, another member can win the election.
    """
    for _ in range(3):
        leader, standbys = cluster.wait_until_healthy()
        change(leader, standbys[0])
        if cluster.wait_until_healthy().leader == standbys[0]:
            return
    raise ClusterError(f"{standbys[0]} did not become the leader after 3 requests")


def observe_rest_operations(
    observer: Observer, cluster: DemoCluster, tokens: dict[str, str]
) -> None:
    observer.log("REST requests that change the cluster")
    token = tokens["operator"]
    leader, standbys = cluster.wait_until_healthy()
    url, standby_url = cluster.rest_url(leader), cluster.rest_url(standbys[0])

    def post(name: str, path: str, body: object = None, token: str | None = token) -> None:
        observer.operation(name, url, "POST", path, body, token)

    def operation(
        name: str, path: str, body: object = None, url: str = url, method: str = "POST"
    ) -> None:
        observer.operation(name, url, method, path, body, token, with_message=True)

    post("without a token", "/reload", token=None)
    post("with the token of a viewer", "/reload", token=tokens["viewer"])
    post("with an invalid token", "/reload", token="howdah_demo_wrong")
    post("switchover with an invalid body", "/switchover", b"leader")
    post("switchover without a leader", "/switchover", {})
    post("switchover with an invalid field", "/switchover", {"leader": 7})
    post("failover without a candidate", "/failover", {})
    post("failover to an unknown member", "/failover", {"candidate": "unknown"})
    operation("switchover with the wrong leader", "/switchover", {"leader": standbys[0]})
    operation("DELETE switchover", "/switchover", method="DELETE")
    operation("DELETE restart", "/restart", method="DELETE")
    operation("reload", "/reload")
    operation("restart with unmet conditions", "/restart", {"role": "replica"})
    operation("restart", "/restart", {"role": "replica", "timeout": "30"}, url=standby_url)
    cluster.wait_until_healthy()
    operation("reinitialize the leader", "/reinitialize", {})

    def switchover(leader: str, candidate: str) -> None:
        body = {"leader": leader, "candidate": candidate}
        operation("switchover", "/switchover", body, url=cluster.rest_url(leader))

    def failover(leader: str, candidate: str) -> None:
        body = {"candidate": candidate}
        operation("failover", "/failover", body, url=cluster.rest_url(leader))

    change_leader(cluster, switchover)
    change_leader(cluster, failover)
    standby_url = cluster.rest_url(cluster.wait_until_healthy().standbys[1])
    started = start_time(standby_url)
    operation("reinitialize", "/reinitialize", {"force": True}, url=standby_url)
    # The member rebuilds its data after the response.
    if not poll(lambda: start_time(standby_url) not in (None, started)):
        raise ClusterError("POST /reinitialize did not restart PostgreSQL")


def start_time(url: str) -> object:
    response = send(f"{url}/patroni")
    return json.loads(response.body).get("postmaster_start_time") if response.code == 200 else None


def observe_leader_changes(observer: Observer, cluster: DemoCluster) -> None:
    observer.log("commands that change the leader or restart PostgreSQL")
    leader, standbys = cluster.wait_until_healthy()
    command, exit_code = observer.command, observer.exit_code
    command("switchover --dry-run", "switchover", "--dry-run")
    exit_code("switchover without --yes and without a terminal", "switchover")
    exit_code("switchover to an unknown member", "switchover", "--candidate", "unknown", "--yes")
    exit_code("switchover with the wrong leader", "switchover", "--leader", standbys[0], "--yes")
    command("failover --dry-run", "failover", "--dry-run", "--candidate", standbys[0])

    def switchover(leader: str, candidate: str) -> None:
        members = ("--leader", leader, "--candidate", candidate)
        command("switchover", "switchover", *members, "--yes")

    def failover(_leader: str, candidate: str) -> None:
        command("failover", "failover", "--candidate", candidate, "--yes")

    change_leader(cluster, switchover)
    change_leader(cluster, failover)
    leader, standbys = cluster.wait_until_healthy()
    command("reload", "reload")
    command("restart", "restart", standbys[0], "--yes")
    cluster.wait_until_healthy()
    command("reinit", "reinit", standbys[0], "--yes")
    cluster.wait_until_healthy()
    exit_code("reinit of the leader", "reinit", leader, "--yes")


def observe_maintenance(observer: Observer, cluster: DemoCluster) -> None:
    observer.log("maintenance mode and fencing")
    leader, standbys = cluster.wait_until_healthy()
    observer.command("pause", "pause")
    status = observer.command("list", "list")
    observer.values["pause in list in maintenance mode"] = status.get("pause")
    for path in ("/primary", "/patroni", "/cluster"):
        observer.query("paused leader", cluster.rest_url(leader), path)
    observer.command("resume", "resume")
    leader, standbys = cluster.wait_until_healthy()

    fenced = standbys[0]
    observer.command("fence", "fence", fenced, "--yes")
    # The document "doctor" covers the output with findings and the one without.
    observer.command("doctor", "doctor", expected_code=1)
    observer.exit_codes["doctor while a member is fenced"] = observer.exit_codes.pop("doctor")
    status = observer.command("list", "list")
    member = next(member for member in status["members"] if member["name"] == fenced)
    observer.values["fenced in list of a fenced member"] = member.get("fenced")
    for path in ("/replica", "/health", "/liveness"):
        observer.query("fenced standby", cluster.rest_url(fenced), path)
    observer.command("unfence", "unfence", fenced, "--yes")
    observer.exit_code("fence an unknown member", "fence", "unknown", "--yes")
    cluster.wait_until_healthy()
    observer.settled(lambda trial: trial.exit_code("doctor", "doctor"))


def observe_credentials(observer: Observer, cluster: DemoCluster, tokens: dict[str, str]) -> None:
    observer.log("passwords and revoked tokens")
    observer.command("rotate-passwords", "rotate-passwords")
    observer.command("token revoke", "token", "revoke", "t-viewer")
    observer.exit_code("token revoke of an unknown token", "token", "revoke", "t-viewer")
    create = ("token", "create", "t-admin", "--role", "admin")
    observer.exit_code("token create with an existing name", *create)
    url = cluster.rest_url(cluster.wait_until_healthy().leader)
    observer.operation("with a revoked token", url, "POST", "/reload", token=tokens["viewer"])


def observe_records(observer: Observer, cluster: DemoCluster) -> None:
    """Reads the audit log, and the history a second time, after all kinds of operations."""
    leader, standbys = cluster.wait_until_healthy()
    observer.command("audit", "audit")
    history = observer.command("history", "history")
    kinds = {change.get("kind", "") for change in history}
    observer.values["kinds of changes in history"] = " ".join(sorted(kinds))
    for role, member in (("leader", leader), ("standby", standbys[0])):
        for path in ("/history", "/cluster"):
            observer.query(role, cluster.rest_url(member), path)
    observer.exit_code("explain of an unknown epoch", "explain", "999")


def observe_synchronous_mode(observer: Observer, cluster: DemoCluster, mode: str) -> None:
    """Records the results that differ with synchronous replication."""
    leader = cluster.wait_until_healthy().leader
    name = f"synchronous_mode {mode}"
    status = observer.command(f"list, {name}", "list")
    # The rest of the value names the synchronous standbys.
    observer.values[f"synchronous_mode in list, {name}"] = status["synchronous_mode"].split(":")[0]
    roles = sorted(member["role"] for member in status["members"])
    observer.values[f"roles in list, {name}"] = " / ".join(roles)
    leader_url = cluster.rest_url(leader)
    synchronous = [one["name"] for one in status["members"] if one["role"].endswith("Standby")]
    if not synchronous:
        return
    standby_url = cluster.rest_url(synchronous[0])
    for path in SYNCHRONOUS_PATHS:
        observer.query(f"synchronous standby, {name}", standby_url, path)
        observer.query(f"leader, {name}", leader_url, path)
    members = json.loads(send(f"{leader_url}/cluster").body)["members"]
    roles = sorted(member["role"] for member in members)
    observer.values[f"roles in /cluster, {name}"] = " / ".join(roles)
    metrics = send(f"{standby_url}/metrics").body
    metric = re.search(r"(patroni_(?:sync|quorum)_standby)\{[^}]*\} 1", metrics)
    observer.values[f"metric of a synchronous standby, {name}"] = metric[1] if metric else None
