"""Runs the commands that need no running cluster, and a single member without TLS."""

import json
import shutil
import signal
import socket
import ssl
import subprocess
from pathlib import Path

from howdah_compat.observer import Observer
from howdah_compat.process import (
    WAIT_LIMIT,
    ClusterError,
    give_to_postgres,
    poll,
    postgres_user,
    scratch_directory,
    write_private,
)
from howdah_compat.rest_api import send

REST_ADDRESS = "127.0.0.1:7972"
AGENT_CHECK_PORT = 7974
# Fields of a log line whose keys depend on the message.
LOG_DETAILS = ("fields", "span", "spans")
STILL_RUNNING = -1
RAFT_PASSWORD = "tG7kq2Zr9xWb4Nc8Lm3Vd6Hs1Jf5Yp0A"
# In a certificate: the name of the curve, and the bytes before the coordinates of the key.
P256_KEY = bytes.fromhex("06082a8648ce3d030107 03420004")
# Keys that the variables of the image set, or whose defaults they change.
CONTAINER_KEYS = (
    *("scope", "raft.self_addr", "raft.data_dir", "restapi.listen", "log.postgresql"),
    *("bootstrap.database", "bootstrap.initdb"),
    *("bootstrap.pg_hba", "bootstrap.init_dir", "postgresql.data_dir", "postgresql.listen"),
    *("postgresql.system_socket", "postgresql.authentication.superuser.username"),
)


def observe_local_commands(observer: Observer) -> None:
    observer.log("commands without a cluster")
    with scratch_directory() as directory:
        observe_certificates(observer, directory)
        observe_invalid_usage(observer, directory)
        observe_documentation(observer, directory)
        observe_container(observer, directory)
    observer.log("a single member")
    with scratch_directory() as directory:
        observe_single_member(observer, directory)


def observe_certificates(observer: Observer, directory: Path) -> None:
    def run(name: str, *arguments: str) -> None:
        observer.command(name, *name.split(), *arguments, cwd=directory)

    run("init", "--scope", "main", "n1=10.0.0.1", "n2=10.0.0.2", "--dir", "main")
    files = [
        str(path.relative_to(directory / "main"))
        for path in (directory / "main").rglob("*")
        if path.is_file()
    ]
    observer.values["files of init"] = " ".join(sorted(files))
    issue = ("member", "n1", "--dir", "pki")
    run("pki init", "--scope", "main", "--dir", "pki")
    run("pki issue", *issue, "--host", "10.0.0.1")
    run("pki renew", "pki/n1", "--dir", "pki")
    run("pki status", "pki/n1", "pki/ca.crt")
    names = [
        path.name
        for parent in (directory / "pki", directory / "pki/n1")
        for path in sorted(parent.iterdir())
    ]
    observer.values["files of pki"] = " ".join(names)
    name = "pki issue of an existing certificate"
    observer.exit_code(name, "pki", "issue", *issue, cwd=directory)

    servers = ("n1=10.0.0.1", "n2=10.0.0.2", "--witness", "w=10.0.0.3")
    init = ("init", "--scope", "main", *servers, "--dir", "small")
    observer.command("init --witness", *init, cwd=directory)
    for path in (directory / "small/w").rglob("*.*"):
        observer.values[f"init --witness writes {path.relative_to(directory)}"] = True
    write_private(directory / "raft.password", RAFT_PASSWORD)
    ca = ("--scope", "main", "--password-file", "raft.password")
    run("pki ca", *ca)
    # Clients keep this certificate, so the same password must always give the same key.
    certificate = ssl.PEM_cert_to_DER_cert(
        observer.program.run("pki", "ca", *ca, cwd=directory).out
    )
    observer.values["public key of pki ca"] = certificate.partition(P256_KEY)[2][:64].hex()


def observe_invalid_usage(observer: Observer, directory: Path) -> None:
    exit_code = observer.exit_code
    path = directory / "invalid.yml"
    path.write_text("scope: main\nnmae: n1\n")
    check = ("config", "check", "--static", str(path))
    observer.command("config check of an invalid file", *check, expected_code=64)
    exit_code("run with an invalid file", "run", "-c", str(path))
    explain = ("config", "explain", "unknown", "-c", str(path))
    exit_code("config explain of an unknown key", *explain)
    exit_code("list without a reachable member", "list", "--endpoint", "127.0.0.1:1")
    ready = ("ready", "--endpoint", "127.0.0.1:1")
    observer.command("ready without a reachable member", *ready, expected_code=1)
    exit_code("proxy with an invalid file", "proxy", "-c", str(path))
    exit_code("unknown command", "unknown")
    exit_code("unknown option", "list", "--unknown")


def observe_documentation(observer: Observer, directory: Path) -> None:
    for option in ("--version", "--help"):
        observer.exit_code(option, option)
    observer.exit_code("completions bash", "completions", "bash")
    pages = directory / "man"
    pages.mkdir()
    observer.exit_code("man --dir", "man", "--dir", str(pages))
    observer.values["man --dir writes howdah.1"] = (pages / "howdah.1").exists()


def observe_container(observer: Observer, directory: Path) -> None:
    """Records the configuration that results from the variables of the image."""
    # `config explain` requires a file.
    path = directory / "container.yml"
    write_private(path, "name: n1\n")
    write_private(directory / "superuser.password", "super-today\n")
    env = {
        "HOWDAH_CONTAINER": "true",
        "HOWDAH_CONFIG": str(path),
        "HOWDAH_RAFT_MEMBERS": "n1=127.0.0.1:7977,n2=127.0.0.2,n3=127.0.0.3",
        "HOWDAH_RAFT_PASSWORD": RAFT_PASSWORD,
        # The default ports of the proxy are refused for a member with a loopback address.
        "HOWDAH_PROXY_READ_WRITE": "127.0.0.1:7978",
        "HOWDAH_PROXY_READ_ONLY": "127.0.0.1:7979",
        "PGDATA": "/var/tmp/compat-none/data",
        "POSTGRES_USER": "owner",
        "POSTGRES_PASSWORD_FILE": str(directory / "superuser.password"),
        "POSTGRES_DB": "shop",
        "POSTGRES_INITDB_ARGS": "--locale=C",
        "POSTGRES_INITDB_WALDIR": "/var/tmp/compat-none/wal",
        "POSTGRES_HOST_AUTH_METHOD": "md5",
    }
    observer.exit_code("config check in a container", "config", "check", "--static", env=env)
    for key in CONTAINER_KEYS:
        done = observer.program.run("config", "explain", key, "-o", "json", env=env)
        if done.code != 0:
            raise ClusterError(f"config explain {key} in a container: {done.err}")
        observer.values[f"{key} in a container"] = json.loads(done.out)["value"]


def observe_single_member(observer: Observer, directory: Path) -> None:
    """Runs a member with an unknown file in its raft directory, then normally until SIGTERM."""
    home = directory / "single"
    unknown_file = home / "raft/unknown"
    unknown_file.parent.mkdir(parents=True)
    unknown_file.touch()
    configuration = home / "howdah.yml"
    keys = {
        "scope": "single",
        "name": "n1",
        "insecure": True,
        "profile": "fast",
        "user": postgres_user(),
        "bootstrap": {"dcs": {"ttl": 10}},
        "raft": {"data_dir": str(home / "raft"), "self_addr": "127.0.0.1:7971"},
        "restapi": {"listen": REST_ADDRESS},
        "proxy": {"agent_check": f"127.0.0.1:{AGENT_CHECK_PORT}"},
        "postgresql": {"listen": "127.0.0.1:7973", "data_dir": str(home / "data")},
    }
    write_private(configuration, json.dumps(keys))
    give_to_postgres(home)

    def start(log: Path, *options: str, **env: str) -> subprocess.Popen[bytes]:
        with log.open("w") as output:
            return subprocess.Popen(
                [observer.program.binary, "run", "-c", configuration, *options],
                cwd="/",
                env={**observer.program.env, **env},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    member = start(directory / "rejected.log")
    name = "run with an unknown file in the raft directory"
    observer.exit_codes[name] = wait_or_kill(member, WAIT_LIMIT)

    shutil.rmtree(home / "raft")
    log = directory / "member.log"
    member = start(log, "--log-format", "json", HOWDAH_LOG="debug")
    primary = f"http://{REST_ADDRESS}/primary"
    poll(lambda: send(primary).code == 200)
    observer.values["single member without TLS: /primary"] = send(primary).code
    observer.values["HAProxy agent check of the leader"] = read_agent_check()
    member.send_signal(signal.SIGTERM)
    observer.exit_codes["run until SIGTERM"] = wait_or_kill(member, WAIT_LIMIT)
    observe_log(observer, log)


def wait_or_kill(process: subprocess.Popen[bytes], limit: float) -> int:
    try:
        return process.wait(limit)
    except subprocess.TimeoutExpired:
        process.terminate()
    try:
        process.wait(30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    return STILL_RUNNING


def read_agent_check() -> str:
    try:
        with socket.create_connection(("127.0.0.1", AGENT_CHECK_PORT), timeout=5) as connection:
            return connection.makefile().readline().strip()
    except OSError as error:
        return str(error)


def observe_log(observer: Observer, log: Path) -> None:
    levels = set()
    for line in log.read_text().splitlines():
        if line.startswith("{"):
            entry = json.loads(line)
            levels.add(str(entry.get("level")).upper())
            fields = {key: value for key, value in entry.items() if key not in LOG_DETAILS}
            observer.structure.add("run --log-format json", fields)
    observer.values["HOWDAH_LOG=debug adds debug messages"] = "DEBUG" in levels
