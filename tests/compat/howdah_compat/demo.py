"""Runs a cluster with `howdah demo`."""

import json
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from howdah_compat.process import ClusterError, Program, poll, scratch_directory

START_LIMIT = 300
# The lease and the timers of Raft are long enough for a busy machine.
TIMERS = ("--profile", "default", "--ttl", "10")
# The upgrade step of the release notes.
AS_RECORDED = ("--synchronous-mode", "off")


class Roles(NamedTuple):
    leader: str
    standbys: list[str]


def roles_if_healthy(status: Any, members: int) -> Roles | None:
    """Returns the roles if the cluster accepts writes and `members` members are running."""
    leaders = [
        member["name"]
        for member in status["members"]
        if member["role"] == "Leader" and member["state"] == "running"
    ]
    standbys = [
        member["name"]
        for member in status["members"]
        if member["role"] != "Leader" and member["state"] == "streaming"
    ]
    if status["writable"] and len(leaders) == 1 and len(standbys) >= members - 1:
        return Roles(leaders[0], standbys)
    return None


class DemoCluster:
    def __init__(self, program: Program, directory: Path, access: Any) -> None:
        self.program = program
        self.directory = directory
        # The output of `howdah demo -o json`.
        self.access = access

    def rest_url(self, member: str) -> str:
        names = [entry["name"] for entry in self.access["members"]]
        url: str = self.access["rest"][names.index(member)]
        return url

    def insist(self, *arguments: str) -> None:
        """Repeats a command while it is refused."""
        if not poll(lambda: self.program.run(*arguments).code == 0):
            raise ClusterError(f"{arguments} fails: {self.program.run(*arguments)}")

    def wait_until_healthy(self) -> Roles:
        def roles() -> Roles | None:
            done = self.program.run("list", "-o", "json")
            members = len(self.access["members"])
            return roles_if_healthy(json.loads(done.out), members) if done.code == 0 else None

        if found := poll(roles):
            return found
        raise ClusterError(f"the cluster is not healthy: {self.program.run('list')}")


@contextmanager
def demo_cluster(program: Program) -> Iterator[DemoCluster]:
    """Starts a cluster, and makes it the one that the commands of `program` connect to."""
    with scratch_directory() as directory:
        output, log = directory / "demo.json", directory / "demo.log"
        command = ["demo", "--dir", str(directory / "demo"), *TIMERS, *AS_RECORDED, "-o", "json"]
        with output.open("w") as stdout, log.open("w") as stderr:
            process = subprocess.Popen(
                [program.binary, *command],
                env=program.env,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )
        try:
            access = wait_for_access(process, output, log)
            connection = {"HOWDAH_ENDPOINT": access["endpoint"], "HOWDAH_KEYS": access["keys"]}
            program.env.update(connection)
            yield DemoCluster(program, directory, access)
        finally:
            stop(process)
            program.env.pop("HOWDAH_ENDPOINT", None)
            program.env.pop("HOWDAH_KEYS", None)


def wait_for_access(process: subprocess.Popen[bytes], output: Path, log: Path) -> Any:
    deadline = time.monotonic() + START_LIMIT
    while time.monotonic() < deadline and process.poll() is None:
        text = output.read_text()
        if text.rstrip().endswith("}"):
            return json.loads(text)
        time.sleep(0.2)
    raise ClusterError(f"the demo cluster did not start:\n{log.read_text()[-2000:]}")


def stop(process: subprocess.Popen[bytes]) -> None:
    # After the first SIGINT, the members have 4 s to stop PostgreSQL. A second SIGINT kills them.
    for limit in (4, 40):
        if process.poll() is None:
            process.send_signal(signal.SIGINT)
            try:
                process.wait(limit)
            except subprocess.TimeoutExpired:
                continue
    if process.poll() is None:
        process.kill()
        process.wait()
