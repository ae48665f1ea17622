"""Runs the howdah binary and manages the files that the checks write."""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, TypeVar

TIMED_OUT = 124
# Seconds until a condition must be true. The machine can be busy with other clusters.
WAIT_LIMIT = 120
POLL_INTERVAL = 0.2

Value = TypeVar("Value")


class ClusterError(Exception):
    """A check or recording cannot continue, for example because a cluster is not healthy."""


class NotInstalledError(Exception):
    """The remaining checks need a program that this machine does not have."""


def poll(condition: Callable[[], Value], limit: float = WAIT_LIMIT) -> Value:
    """Calls a function until its result is true, or for `limit` seconds. Returns the last one."""
    deadline = time.monotonic() + limit
    while not (result := condition()) and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL)
    return result


class Result(NamedTuple):
    code: int
    out: str
    err: str


class Program:
    """The binary under test. It does not inherit the HOWDAH_* variables of the caller."""

    def __init__(self, binary: Path) -> None:
        self.binary = binary.resolve()
        self.env = {
            key: value for key, value in os.environ.items() if not key.startswith("HOWDAH_")
        }

    def run(
        self,
        *arguments: str,
        env: Mapping[str, str] | None = None,
        timeout: float = 2 * WAIT_LIMIT,
        cwd: Path | None = None,
    ) -> Result:
        """Runs a command. The exit code is TIMED_OUT if it does not end before the timeout."""
        try:
            done = subprocess.run(
                [self.binary, *arguments],
                env={**self.env, **(env or {})},
                timeout=timeout,
                cwd=cwd,
                check=False,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
            )
        except subprocess.TimeoutExpired:
            return Result(TIMED_OUT, "", f"did not end within {timeout} s")
        return Result(done.returncode, done.stdout, done.stderr)


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Creates a directory and removes it at the end, unless KEEP is set.

    It is readable by all users because PostgreSQL can run as another user.
    """
    parent = os.environ.get("HOWDAH_TEST_ROOT", "/var/tmp")
    path = Path(tempfile.mkdtemp(prefix="howdah-compat-", dir=parent))
    path.chmod(0o755)
    try:
        yield path
    finally:
        if os.environ.get("KEEP"):
            print(f"kept {path}", flush=True)
        else:
            shutil.rmtree(path, ignore_errors=True)


def write_private(path: Path, text: str) -> None:
    """Writes a file with mode 0600, which howdah requires for files with secrets."""
    path.touch(0o600)
    path.write_text(text)


def postgres_user() -> str:
    """Returns the operating system user that runs PostgreSQL, which refuses to run as root."""
    if os.geteuid() == 0:
        return "postgres"
    return subprocess.check_output(["id", "-un"], text=True).strip()


def give_to_postgres(path: Path) -> None:
    """Makes the user that runs PostgreSQL the owner of a directory and its contents."""
    if os.geteuid() == 0:
        subprocess.run(["chown", "-R", f"{postgres_user()}:", path], check=True)
