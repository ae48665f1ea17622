"""Checks that programs written for the previous release work with a howdah binary."""

import argparse
import sys
from pathlib import Path

from howdah_compat.chart import check_chart, read_chart
from howdah_compat.cluster_scenario import observe_clusters
from howdah_compat.command_line import check_command_line
from howdah_compat.compare import compare
from howdah_compat.configuration import check_configuration, configuration_probe
from howdah_compat.local_scenario import observe_local_commands
from howdah_compat.observer import Observer
from howdah_compat.operations_scenario import observe_operations
from howdah_compat.process import Program
from howdah_compat.rendered_chart import check_rendering
from howdah_compat.report import Report, progress_log, run_checks
from howdah_compat.versions import REPOSITORY, previous_version


def check_syntax(program: Program, report: Report) -> None:
    log, version = progress_log(), previous_version()
    contract = version.contract()
    log("command line")
    check_command_line(program, contract, report)
    log("configuration")
    with configuration_probe(program) as probe:
        check_configuration(probe, contract, version.directory / "examples", report)
    log("chart")
    check_chart(contract["chart"], read_chart(REPOSITORY), report)
    check_rendering(version.name, report)


def check_cluster(program: Program, report: Report) -> None:
    contract = previous_version().contract()
    observer = Observer(program, progress_log(), contract)
    observe_local_commands(observer)
    observe_clusters(observer, contract["rest_paths"])
    compare(contract, observer.result(), report)


def check_operations(program: Program, report: Report) -> None:
    contract = previous_version().contract()["operations"]
    observer = Observer(program, progress_log(), contract)
    observe_operations(observer)
    compare(contract, observer.result(), report)


PARTS = {"syntax": check_syntax, "cluster": check_cluster, "operations": check_operations}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="howdah binary to check")
    parser.add_argument("part", choices=PARTS)
    args = parser.parse_args()
    report = Report()
    check = PARTS[args.part]
    return run_checks(report, lambda: check(Program(args.binary), report), f"interface-{args.part}")


if __name__ == "__main__":
    sys.exit(main())
