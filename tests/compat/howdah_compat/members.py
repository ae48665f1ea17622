"""Runs a cluster with three servers, and perhaps further members, whose files are in one directory.

The members use the ports 27101 to 27167 on 127.0.0.1, because a restored cluster must have the
addresses in its log.
"""

import json
import os
import shlex
import signal
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from howdah_compat.demo import Roles, roles_if_healthy
from howdah_compat.process import WAIT_LIMIT, ClusterError, Program, Result, poll

NAMES = ("n1", "n2", "n3")
# Members that join later: a witness, and a server that is removed again.
WITNESS, FOURTH = "w", "n4"
# The PostgreSQL without Howdah that a standby cluster follows.
SOURCE = "n0"
FIRST_PORTS = {"n1": 27101, "n2": 27111, "n3": 27121, WITNESS: 27141, FOURTH: 27151, SOURCE: 27161}
PORTS = ("control", "rest", "postgres", "read_write", "read_only", "any", "agent_check")
ADDRESSES = {
    name: {port: f"127.0.0.1:{first + offset}" for offset, port in enumerate(PORTS)}
    for name, first in FIRST_PORTS.items()
}
ENDPOINT = ",".join(ADDRESSES[name]["control"] for name in NAMES)
BACKUP_PORT = 27131
KILLED = -signal.SIGKILL


class Members:
    """Leaving the `with` block stops all members."""

    def __init__(self, root: Path, binary: Path, postgres_bin: Path | None = None) -> None:
        self.root = root
        self.binary = binary
        self.program = Program(binary)
        self.member_env = dict(self.program.env)
        if postgres_bin:
            # Without this variable, a member without data uses the newest PostgreSQL.
            self.member_env["HOWDAH_POSTGRESQL_BIN_DIR"] = str(postgres_bin)
        self.program.env.update(HOWDAH_ENDPOINT=ENDPOINT, HOWDAH_KEYS=str(root / "admin"))
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        require_free_ports()
        return self

    def __exit__(self, *_: object) -> None:
        # The members need not stop cleanly here, so they are killed after a short time.
        self.stop(*self.running, limit=4)

    def start(self, *names: str, binary: Path | None = None) -> None:
        """Starts these members, or all, with another binary if one is given."""
        witnesses = [WITNESS] if (self.root / WITNESS).exists() else []
        for name in names or [*NAMES, *witnesses]:
            with self.log(name).open("a") as log:
                self.running[name] = subprocess.Popen(
                    [
                        (binary or self.binary).resolve(),
                        "run",
                        "-c",
                        self.root / name / "howdah.yml",
                    ],
                    cwd="/",
                    env=self.member_env,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )

    def stop(self, *names: str, limit: float = WAIT_LIMIT) -> list[int]:
        """Stops these members and returns their exit codes. Kills them after `limit` seconds."""
        processes = [self.running.pop(name) for name in names]
        for process in processes:
            process.terminate()
        deadline = time.monotonic() + limit
        codes = []
        for process in processes:
            try:
                codes.append(process.wait(max(0, deadline - time.monotonic())))
            except subprocess.TimeoutExpired:
                kill_with_descendants(process)
                codes.append(KILLED)
        return codes

    def kill(self, *names: str) -> None:
        """Kills all processes of these members, as when their machines fail at the same time."""
        processes = [self.running.pop(name) for name in names]
        # None of them must react to the end of another.
        send_signal(signal.SIGSTOP, [pid for one in processes for pid in with_descendants(one.pid)])
        for process in processes:
            kill_with_descendants(process)

    def exited(self) -> list[str]:
        """Returns the members that exited although they were not stopped."""
        return [name for name, process in self.running.items() if process.poll() is not None]

    def log(self, name: str) -> Path:
        return self.root / f"{name}.log"

    def run(self, *arguments: str) -> str:
        """Runs a command, which must succeed, and returns its output."""
        done = self.program.run(*arguments)
        if done.code != 0:
            command = " ".join(["howdah", *arguments])
            raise self.error(f"`{command}`: exit code {done.code}: {done.err or done.out}")
        return done.out

    def query(self, *arguments: str) -> Any:
        """Runs a command with -o json and returns the document."""
        return json.loads(self.run(*arguments, "-o", "json"))

    def error(self, message: str) -> ClusterError:
        """Returns an error with the last lines of the members' logs."""
        tails = [
            f"{name}: {' | '.join(self.log(name).read_text().splitlines()[-4:])}"
            for name in ADDRESSES
            if self.log(name).exists()
        ]
        return ClusterError("\n".join([message, *tails]))

    def wait_for_quorum(self) -> Any:
        """Waits until each server responds and reaches a majority. Returns a status."""
        for name in NAMES:
            command = f"list --endpoint {ADDRESSES[name]['control']}"
            status = self.wait_for(lambda one: one["quorum"], f"{name} has no quorum", command)
        return status

    def wait_until_healthy(self, running: int = len(NAMES), without: str | None = None) -> str:
        """Waits until `running` members are running and the cluster accepts writes.

        Returns the leader. It is not `without`, a member that was killed.
        """

        def roles(status: Any) -> Roles | None:
            found = roles_if_healthy(status, running)
            return found if found and found.leader != without else None

        leader: str = self.wait_for(roles, "the cluster is not healthy")["leader"]
        return leader

    def wait_for(
        self, condition: Callable[[Any], object], problem: str, command: str = "list"
    ) -> Any:
        """Waits until the output of a command fulfils a condition, and returns it."""
        results: list[Result] = []

        def is_met() -> object:
            results.append(self.program.run(*shlex.split(command), "-o", "json"))
            return results[-1].code == 0 and condition(json.loads(results[-1].out))

        if not poll(is_met):
            raise self.error(f"{problem} after {WAIT_LIMIT} s: {results[-1]}")
        return json.loads(results[-1].out)

    def insist(self, *arguments: str) -> Any:
        """Repeats a command while it is refused, as during an election or another task."""
        return self.wait_for(lambda _: True, f"{arguments} fails", shlex.join(arguments))


def require_free_ports() -> None:
    for addresses in ADDRESSES.values():
        for address in addresses.values():
            host, port = address.split(":")
            with socket.socket() as listener:
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    listener.bind((host, int(port)))
                except OSError as error:
                    message = f"{address} is in use"
                    raise ClusterError(message) from error


def kill_with_descendants(process: subprocess.Popen[bytes]) -> None:
    send_signal(signal.SIGKILL, with_descendants(process.pid))
    process.wait(WAIT_LIMIT)


def send_signal(number: int, pids: list[int]) -> None:
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            continue


def with_descendants(pid: int) -> list[int]:
    """Returns the ids of a process and all its descendants, from the process table."""
    children = defaultdict(list)
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            # The second field is the name, which can contain spaces and parentheses.
            parent = path.read_text().rpartition(")")[2].split()[1]
        except (FileNotFoundError, ProcessLookupError):
            continue
        children[int(parent)].append(int(path.parent.name))
    found = [pid]
    for one in found:
        found += children[one]
    return found
