"""The recorded versions: one directory for each, named after its commit."""

import hashlib
from dataclasses import dataclass
from pathlib import Path

from howdah_compat.breaks import without_breaks
from howdah_compat.contract import Contract, read_contract
from howdah_compat.report import Report

ROOT = Path(__file__).resolve().parent.parent
REPOSITORY = ROOT.parent.parent
RELEASES = ROOT / "RELEASES"
CHECKSUMS = "SHA256SUMS"


@dataclass(frozen=True)
class RecordedVersion:
    directory: Path

    @property
    def name(self) -> str:
        return self.directory.name

    def contract(self) -> Contract:
        """Only the previous release has one."""
        return without_breaks(read_contract(self.directory / "contract.json"))

    def checksums(self) -> dict[str, str]:
        """Returns the SHA-256 checksums of all files except the list itself, by relative path."""
        return {
            str(path.relative_to(self.directory)): hashlib.sha256(path.read_bytes()).hexdigest()
            for path in sorted(self.directory.rglob("*"))
            if path.is_file() and path.name != CHECKSUMS
        }

    def write_checksums(self) -> None:
        """Writes the list in the format of sha256sum."""
        lines = [f"{checksum}  {name}\n" for name, checksum in self.checksums().items()]
        (self.directory / CHECKSUMS).write_text("".join(lines))

    def check_files(self, report: Report) -> None:
        """Checks that the recorded files are unchanged and complete."""
        lines = (self.directory / CHECKSUMS).read_text().splitlines()
        recorded = {name: checksum for checksum, name in (line.split("  ", 1) for line in lines)}
        current = self.checksums()
        for name in sorted(recorded.keys() | current.keys()):
            problem = "differs from the recorded file"
            if name not in current:
                problem = "is missing"
            elif name not in recorded:
                problem = f"is not in {CHECKSUMS}"
            same = recorded.get(name) == current.get(name)
            report.check(same, f"{self.name}/{name}", problem)


def recorded_versions() -> list[RecordedVersion]:
    """Returns the released versions, the oldest first."""
    return [RecordedVersion(ROOT / name) for name in RELEASES.read_text().split()]


def previous_version() -> RecordedVersion:
    return recorded_versions()[-1]
