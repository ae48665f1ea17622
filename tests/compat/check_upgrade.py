"""Checks that a cluster of a recorded version can be upgraded member by member, or is refused."""

import argparse
import sys
from pathlib import Path

from howdah_compat.refused_upgrade import check_refused_upgrade
from howdah_compat.report import Report, progress_log, run_checks
from howdah_compat.rolling_upgrade import check_rolling_upgrade
from howdah_compat.versions import ROOT, RecordedVersion


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="howdah binary to check")
    parser.add_argument("version", help="recorded version, for example 654b183")
    parser.add_argument("old_binary", type=Path, help="binary of the recorded version")
    parser.add_argument("--refused", action="store_true", help="the version is too old for this")
    args = parser.parse_args()
    version, report, log = RecordedVersion(ROOT / args.version), Report(), progress_log()
    check = check_refused_upgrade if args.refused else check_rolling_upgrade
    return run_checks(
        report,
        lambda: check(version, args.old_binary, args.binary, report, log),
        f"upgrade from {args.version}",
    )


if __name__ == "__main__":
    sys.exit(main())
