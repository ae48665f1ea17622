"""Writes the stored data of a cluster into the archives of a fixture."""

import re
import subprocess
from pathlib import Path

from howdah_compat.fixtures import SHARED_ARCHIVE, SHARED_PARTS, STORED_CONFIGURATION, extract
from howdah_compat.process import scratch_directory
from howdah_compat.report import Log

# The files of each archive, as patterns for their path below the directory of the cluster.
CONTENTS = {
    "configuration": rf"\w+/({re.escape(STORED_CONFIGURATION)}|rest\.password)",
    "certificates": r"pki/.*|admin/.*|\w+/tls/.*",
    "raft": r"\w+/raft/(?!lock$|control$).*",
    "state": r"n\d/data\.(?!sock|howdah-old-version).*",
    "data": r"n\d/data(\.howdah-old-version)?/(?!log/.|postmaster\.pid$).*",
}
WAL_FILE = re.compile(r"[0-9A-F]{24}")


def write_archives(root: Path, fixture: Path, log: Log) -> None:
    """Omits PostgreSQL's log files, and the WAL files that are only kept for reuse.

    Also omits the lock file of a killed server, because its process id can be in use later.
    """
    # A directory ends with "/". The archives contain the directories to keep their modes.
    paths = [
        f"{path.relative_to(root)}{'/' if path.is_dir() else ''}"
        for path in root.rglob("*")
        if not is_recycled_wal(path)
    ]
    # The copies of a file that the members have are next to each other, so that they compress well.
    paths.sort(key=lambda path: (path.partition("/")[2], path))
    for part, pattern in CONTENTS.items():
        names = [path for path in paths if re.fullmatch(pattern, path)]
        write_archive(root, names, fixture / f"{part}.tar.zst", log, "--no-recursion")


def merge_archives(fixtures: Path, log: Log) -> None:
    """Replaces the large archives of all fixtures by one."""
    archives = [path for part in SHARED_PARTS for path in fixtures.glob(f"*/{part}.tar.zst")]
    with scratch_directory() as root:
        for archive in archives:
            directory = root / archive.parent.name / archive.name.removesuffix(".tar.zst")
            directory.mkdir(parents=True)
            extract(archive, directory)
        # Files with the same name are next to each other, so that they compress well.
        paths = sorted(root.rglob("*"), key=lambda path: (path.is_dir(), path.name, path))
        names = [str(path.relative_to(root)) for path in paths]
        write_archive(root, names, fixtures / SHARED_ARCHIVE, log, "--no-recursion")
    for archive in archives:
        archive.unlink()


def write_archive(root: Path, names: list[str], archive: Path, log: Log, *options: str) -> None:
    owner = ["--owner=0", "--group=0", "--numeric-owner"]
    is_merged_later = archive.name.removesuffix(".tar.zst") in SHARED_PARTS
    compress = f"--use-compress-program=zstd -q -{1 if is_merged_later else 19} --long=27"
    subprocess.run(
        ["tar", "-C", root, *options, *owner, compress, "-cf", archive, "-T", "-"],
        input="\n".join(names),
        text=True,
        check=True,
    )
    log(f"  {archive.name}: {archive.stat().st_size} bytes")


def is_recycled_wal(path: Path) -> bool:
    """Returns whether a WAL file is empty or has the contents of an older file."""
    if path.parent.name != "pg_wal" or not WAL_FILE.fullmatch(path.name):
        return False
    with path.open("rb") as file:
        header = file.read(24)
    timeline, address = (
        int.from_bytes(header[4:8], "little"),
        int.from_bytes(header[8:16], "little"),
    )
    size = path.stat().st_size
    segment = int(path.name[8:16], 16) * (0x100000000 // size) + int(path.name[16:24], 16)
    return address != segment * size or timeline > int(path.name[:8], 16)
