"""Restores the members of a recorded cluster from the archives of a fixture."""

import fcntl
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from howdah_compat.process import (
    NotInstalledError,
    give_to_postgres,
    postgres_user,
    scratch_directory,
    write_private,
)

FIXTURES = ("async", "quorum")
# These parts are sufficient to open the log. The others contain the PostgreSQL data.
LOG_PARTS = ("configuration", "certificates", "raft")
DATA_PARTS = ("state", "data")
# The configuration files in the archives contain placeholders for what depends on the machine.
STORED_CONFIGURATION = "howdah.yml.stored"
ROOT, USER, PGBACKREST = "@ROOT@", "@USER@", "@PGBACKREST@"
# The log names the destination of the backups, and another one would begin a new archive.
STORE = Path("/var/tmp/howdah-compat-store")
# Since version 0.4.0, one archive beside the fixtures has these parts of all, as FIXTURE/PART.
# They consist mostly of the same catalogs.
SHARED_ARCHIVE, SHARED_PARTS = "shared.tar.zst", ("data", "store")
# The Raft directory that a lost member had before `howdah recover`.
LOST_ARCHIVE = "lost.tar.zst"


@contextmanager
def restored_members(fixture: Path, *parts: str) -> Iterator[Path]:
    """Extracts parts of a fixture into a new directory."""
    with scratch_directory() as root:
        for part in parts:
            extract_part(fixture, part, root)
        write_configuration(root)
        yield root


def extract_part(fixture: Path, part: str, directory: Path) -> None:
    if (own := fixture / f"{part}.tar.zst").exists():
        extract(own, directory)
    else:
        selection = ("--strip-components=2", f"{fixture.name}/{part}")
        extract(fixture.parent / SHARED_ARCHIVE, directory, *selection)


def extract(archive: Path, directory: Path, *selection: str) -> None:
    options = ["--use-compress-program=zstd --long=27", "--no-same-owner", "-xpf"]
    subprocess.run(["tar", "-C", directory, *options, archive, *selection], check=True)


@contextmanager
def empty_store() -> Iterator[None]:
    """Creates the directory STORE, after any other check on the machine has finished with it."""
    with os.fdopen(os.open(f"{STORE}.lock", os.O_RDONLY | os.O_CREAT, 0o644)) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(STORE, ignore_errors=True)
        create_store(STORE)
        try:
            yield
        finally:
            shutil.rmtree(STORE, ignore_errors=True)


@contextmanager
def restored_store(fixture: Path, has_backups: bool) -> Iterator[None]:
    """Extracts the backups of a fixture, if it has any."""
    if not has_backups:
        yield
        return
    with empty_store():
        extract_part(fixture, "store", STORE)
        give_to_postgres(STORE)
        yield


def create_store(path: Path) -> None:
    path.mkdir(0o700)
    give_to_postgres(path)


def write_configuration(root: Path, name: str = "*") -> None:
    """Replaces the placeholders, and gives the members' files to the user of PostgreSQL."""
    for stored in root.glob(f"{name}/{STORED_CONFIGURATION}"):
        home, text = stored.parent, stored.read_text()
        text = text.replace(ROOT, str(root)).replace(USER, postgres_user())
        if PGBACKREST in text:
            text = text.replace(PGBACKREST, find_pgbackrest())
        write_private(home / "howdah.yml", text)
        home.chmod(0o700)
        give_to_postgres(home)


def find_pgbackrest() -> str:
    """Prefers the program that `tools/needs backups` has installed."""
    path = shutil.which("/var/tmp/howdah-backups/pgbackrest") or shutil.which("pgbackrest")
    if not path:
        raise NotInstalledError("pgBackRest is not installed; run `tools/needs backups`")
    return path


def find_postgres(major: int) -> Path:
    """Returns the directory of the server programs of a PostgreSQL version."""
    for prefix in ("/usr/lib/postgresql/", "/usr/pgsql-", "/var/tmp/howdah-postgresql/"):
        path = Path(f"{prefix}{major}/bin")
        if (path / "postgres").exists():
            return path
    raise NotInstalledError(f"PostgreSQL {major} is not installed; the recorded data requires it")
