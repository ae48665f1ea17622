"""Records the interface and the stored data of a howdah binary as a new version.

README.md lists the steps.
"""

import argparse
import json
import subprocess
import sys
from pathlib import Path

from howdah_compat.process import Program
from howdah_compat.record_data import record_data
from howdah_compat.record_interface import record_interface
from howdah_compat.report import progress_log
from howdah_compat.versions import ROOT, RecordedVersion

# How often the scenario runs. A JSON key that only some runs observe is marked in the contract.
RUNS = 2


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="howdah binary to record")
    parser.add_argument("checkout", type=Path, help="checkout from which the binary was built")
    parser.add_argument("name", help="abbreviated commit, the name of the version's directory")
    args = parser.parse_args()
    binary = args.binary
    git = ["git", "rev-parse", "HEAD"]
    commit = subprocess.check_output(git, cwd=args.checkout, text=True).strip()
    if not commit.startswith(args.name):
        parser.error(f"the checkout is at commit {commit}")
    version = RecordedVersion(ROOT / args.name)
    for name in ("examples", "program.sh"):
        if not (version.directory / name).exists():
            parser.error(f"{version.directory / name} does not exist; see README.md")
    log = progress_log()
    if not (version.directory / "fixtures").exists():
        record_data(binary, version.directory, log)
    path = version.directory / "contract.json"
    if not path.exists():
        contract = record_interface(Program(binary), args.checkout / "docs", commit, RUNS, log)
        path.write_text(json.dumps(contract, indent=1) + "\n")
    version.write_checksums()
    log(f"wrote {version.directory}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
