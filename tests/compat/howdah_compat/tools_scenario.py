"""Uses drills, reports, `howdah apply` and a separate proxy, and records the results."""

import json
import subprocess
from pathlib import Path

from howdah_compat.demo import DemoCluster
from howdah_compat.local_scenario import wait_or_kill
from howdah_compat.observer import Observer
from howdah_compat.process import WAIT_LIMIT, poll, write_private
from howdah_compat.rest_api import parse_metrics, send

PROXY_REST, PROXY_PORT = "127.0.0.1:7975", 7976


def observe_tools(observer: Observer, cluster: DemoCluster) -> None:
    observe_reports(observer, cluster)
    observe_apply(observer, cluster)
    observe_proxy(observer, cluster)
    observe_drills(observer, cluster)


def observe_reports(observer: Observer, cluster: DemoCluster) -> None:
    observer.log("readiness and reports")
    leader, standbys = cluster.wait_until_healthy()
    observer.command("ready", "ready", "--wait", str(WAIT_LIMIT))
    observer.command("member list", "member", "list")
    for name in ("list", "topology", "history"):
        output = observer.program.run(name, "-f", "json").out
        observer.values[f"{name} -f json begins with"] = output[:1]
    archive = cluster.directory / "report.tar.gz"
    # What is missing depends on which members answer in time.
    report = observer.command("~report", "report", str(archive))
    observer.values["keys of report"] = {"file", "files", "missing"} <= report.keys()
    observer.values["report writes the archive"] = archive.exists()
    observer.exit_code("report to an existing file", "report", str(archive))
    observer.exit_code("top without a terminal", "top")
    observer.query("leader", cluster.rest_url(leader), "/ui/")
    for name, options in (("dsn", ()), ("dsn --no-verify", ("--no-verify",))):
        dsn = observer.program.run("dsn", *options).out
        observer.values[f"{name} verifies the server"] = "sslmode=verify-full" in dsn
    observer.insist("restart --agents", "restart", "--agents", standbys[0], "--yes")


def observe_apply(observer: Observer, cluster: DemoCluster) -> None:
    observer.log("apply")
    cluster.wait_until_healthy()
    settings = json.loads(observer.program.run("show-config", "-o", "json").out)
    write_private(cluster.directory / "shop.password", "shop-today\n")
    flags = ("superuser", "createdb", "createrole", "replication", "bypassrls", "inherit", "login")
    wanted = {
        "members": [member["name"] for member in cluster.access["members"]],
        "settings": {**settings, "failover_after": "off", "failover_delay": 1},
        "roles": {
            "readers": dict.fromkeys(flags, False),
            "shop": {"password_file": "shop.password", "in_roles": ["readers"]},
            "reports": {"password": "reports-today", "connection_limit": 5},
        },
        "databases": {"shop": {"owner": "shop"}},
    }
    path = cluster.directory / "cluster.yml"
    write_private(path, json.dumps(wanted))
    observer.exit_code("apply without --yes and without a terminal", "apply", str(path))
    for name, option in (("apply --dry-run", "--dry-run"), ("apply", "-y"), ("second apply", "-y")):
        result = observer.insist(name, "apply", str(path), option)
        observer.values[f"{name}: changed"] = result["changed"]
    write_private(path, "nmae: n1\n")
    observer.exit_code("apply of an invalid file", "apply", str(path), "--yes")


def observe_proxy(observer: Observer, cluster: DemoCluster) -> None:
    """The client logs in with a role that `observe_apply` has created."""
    observer.log("a separate proxy")
    keys = Path(cluster.access["keys"])
    addresses = cluster.access["endpoint"].split(",")
    names = [member["name"] for member in cluster.access["members"]]
    configuration = {
        "scope": "demo",
        "raft": {"members": list(map("=".join, zip(names, addresses, strict=True)))},
        "tls": {"ca": f"{keys}/ca.crt", "cert": f"{keys}/tls.crt", "key": f"{keys}/tls.key"},
        "restapi": {"listen": PROXY_REST},
        "proxy": {"read_write": f"127.0.0.1:{PROXY_PORT}"},
    }
    path = cluster.directory / "proxy.yml"
    write_private(path, json.dumps(configuration))
    with (cluster.directory / "proxy.log").open("w") as log:
        command = [str(observer.program.binary), "proxy", "-c", str(path)]
        proxy = subprocess.Popen(
            command, env=observer.program.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    try:
        url = f"http://{PROXY_REST}"
        poll(lambda: proxy.poll() is not None or send(f"{url}/ready").code == 200)
        for rest_path in ("/ready", "/ui/", "/metrics"):
            observer.query("proxy", url, rest_path)
        observer.metrics["proxy"] = parse_metrics(send(f"{url}/metrics").body)
        connection = f"host=127.0.0.1 port={PROXY_PORT} user=shop password=shop-today"
        sql = "select current_database(), pg_has_role('readers', 'member'), pg_is_in_recovery()"
        psql = subprocess.run(
            ["psql", "-AtXw", connection, "-c", sql], check=False, capture_output=True, text=True
        )
        observer.values["query through a separate proxy"] = psql.stdout.strip() or psql.stderr
    finally:
        proxy.terminate()
        observer.exit_codes["proxy until SIGTERM"] = wait_or_kill(proxy, WAIT_LIMIT)


def observe_drills(observer: Observer, cluster: DemoCluster) -> None:
    observer.log("drills and outages")
    cluster.wait_until_healthy()
    failover = ("drill", "failover", "--dry-run")
    observer.exit_code("drill failover with asynchronous replication", *failover)
    observer.insist("drill --dry-run", *failover, "--allow-data-loss")
    result = observer.insist("drill", "drill", "switchover", "--yes")
    for field in ("kind", "passed", "lost"):
        observer.values[f"drill: {field}"] = result[field]
    url, tag = cluster.rest_url(cluster.wait_until_healthy().leader), "[after a drill]"

    def observe(trial: Observer) -> None:
        for entry in trial.command(f"history -e {tag}", "history", "-e") or []:
            if entry["kind"] == "drill":
                trial.values[f"history -e {tag}: the drill has passed"] = entry["drill"]["passed"]
        trial.metrics[f"leader {tag}"] = parse_metrics(send(f"{url}/metrics").body)

    observer.settled(observe, tag)
