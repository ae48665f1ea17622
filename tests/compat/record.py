"""Records the interface and the stored data of a howdah binary as a new version.

README.md lists the steps.
"""

import argparse
import json
import re
import subprocess
import sys
from pathlib import Path

from howdah_compat.process import Program, scratch_directory
from howdah_compat.record_data import record_data
from howdah_compat.record_interface import record_interface
from howdah_compat.report import progress_log
from howdah_compat.versions import REPOSITORY, ROOT, RecordedVersion

# How often the scenario runs. A JSON key that only some runs observe is marked in the contract.
RUNS = 2


def git(*arguments: str) -> bytes:
    return subprocess.check_output(["git", *arguments], cwd=REPOSITORY)


def compact(contract: object) -> str:
    """Returns JSON without indentation, with one line for each innermost object."""
    text = json.dumps(contract, indent=0, separators=(",", ":"))
    return re.sub(r"\{[^{}]{0,400}\}", lambda found: found[0].replace("\n", ""), text)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="howdah binary to record")
    parser.add_argument("name", help="abbreviated commit, the name of the version's directory")
    args = parser.parse_args()
    binary = args.binary
    commit = git("rev-parse", "--verify", f"{args.name}^{{commit}}").decode().strip()
    version = RecordedVersion(ROOT / args.name)
    for name in ("examples", "program.sh"):
        if not (version.directory / name).exists():
            parser.error(f"{version.directory / name} does not exist; see README.md")
    log = progress_log()
    record_data(binary, version.directory, log)
    path = version.directory / "contract.json"
    if not path.exists():
        with scratch_directory() as checkout:
            subprocess.run(["tar", "-xC", checkout], input=git("archive", commit), check=True)
            contract = record_interface(Program(binary), checkout, commit, RUNS, log)
        path.write_text(compact(contract) + "\n")
    version.write_checksums()
    log(f"wrote {version.directory}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
