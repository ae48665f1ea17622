"""Records the interface of a howdah binary as a contract.

The configuration keys and the REST paths come from the documentation, and the values of the Helm
chart from its files. Everything else is observed on the running program.
"""

import datetime
import re
from collections.abc import Mapping
from pathlib import Path

from howdah_compat.chart import read_chart
from howdah_compat.cluster_scenario import observe_clusters
from howdah_compat.command_line import accepts, read_commands, spellings
from howdah_compat.contract import (
    FORMAT,
    Command,
    ConfigurationKey,
    Contract,
    KeyPath,
    KeyPaths,
    Observations,
)
from howdah_compat.local_scenario import observe_local_commands
from howdah_compat.observer import Observer
from howdah_compat.operations_scenario import observe_operations
from howdah_compat.process import ClusterError, Program, Value
from howdah_compat.record_configuration import record_configuration
from howdah_compat.report import Log

# Command lines that are accepted although the help does not list them: the syntax of patronictl,
# and aliases of values.
OTHER_COMMAND_LINES = [
    "pause --wait",
    "resume --wait",
    "reinit n2 --wait --from-leader",
    "flush restart --force",
    "restart --role leader",
    "restart --role master",
    "restart --role standby",
    "reload --role leader",
    "dsn --role leader",
    "dsn --role standby",
    "dsn --format psycopg",
    "dsn --format pgx",
    "-o json list",
    "list -o json",
    "list -e -W",
    "status",
    "reload --force",
    "--endpoint 127.0.0.1:1 list",
    "list -ojson",
    "switchover --candidate=n2 --yes",
]
# Sample values for the value names in the help. For all other names, it is "word".
OPTION_SAMPLES = {
    "<HOST:PORT>": "127.0.0.1:1",
    "<PORT>": "5000",
    "<[HOST:]PORT>": "5000",
    "<SECONDS>": "2",
    "<DAYS>": "30",
    "<MEMBERS>": "3",
    "<TTL>": "3",
    "<VERSION>": "15.4",
    "<PG_VERSION>": "15.4",
    "<TIMEOUT>": "10",
    "<MAX_CONNECTIONS>": "50",
    "<TIME>": "2090-05-01T02:00+02:00",
    "<LSN>": "0/3000148",
    "<KEY=VALUE>": "ttl=10",
    "<NAME=VALUE>": "work_mem=8MB",
    "<NAME=HOST>": "w=10.0.0.9",
    "<LINES>": "100",
    "<DURATION>": "30s",
    "<ADDRESS>": "*:5000",
}
ARGUMENT_SAMPLES = {
    "<NAME=HOST>...": ["n1=10.0.0.1", "n2=10.0.0.2"],
    "<NAME[=HOST]>": ["n4=10.0.0.4"],
    "<KIND>": ["switchover"],
    "<STEP>": ["wait"],
    "<HOLDER>": ["member"],
    "<ROLE>": ["member"],
    "<OPERATION>": ["restart"],
    "<VERSION>": ["3"],
    "[MEMBER]...": ["n1", "n2"],
    "[EPOCH]": ["7"],
    "<SHELL>": ["bash"],
    "[MEMBERS]...": ["n1", "n2"],
    "[-- <ARGS>...]": [],
    "<DIR>...": ["a", "b"],
    "[PATH]...": ["a", "b"],
}
# REST paths that the contract does not cover, because they only return 404, 405, 501 or 502.
UNCOVERED_PATHS = {
    "/failsafe",
    "/switchover",
    "/restart",
    "/reinitialize",
    "/nonsense",
    "/foo-primary",
}
# The elements of lists that can be empty at any moment on a busy machine.
OPTIONAL_ELEMENTS = ("candidates[]", "summary.details[]", "not_heard[]")


def record_interface(
    program: Program, checkout: Path, commit: str, runs: int, log: Log
) -> Contract:
    """Runs the scenario several times, and merges the results."""
    docs = checkout / "docs"
    log("command line")
    commands = record_commands(program, log)
    other_command_lines = [line for line in OTHER_COMMAND_LINES if accepts(program, *line.split())]
    log("configuration")
    configuration = record_configuration(program, (docs / "configuration.md").read_text(), log)
    rest_paths = documented_rest_paths((docs / "rest.md").read_text())
    observed: list[Observations] = []
    operations: list[Observations] = []
    for run in range(runs):
        log(f"run {run + 1} of {runs}")
        observer = Observer(program, log)
        observe_local_commands(observer)
        observe_clusters(observer, rest_paths)
        observed.append(observer.result())
        observer = Observer(program, log)
        observe_operations(observer)
        operations.append(observer.result())
    return {
        "format": FORMAT,
        "recorded": {
            "version": program.run("--version").out.split()[-1],
            "commit": commit,
            "date": datetime.datetime.now(tz=datetime.UTC).date().isoformat(),
        },
        "commands": commands,
        "other_command_lines": other_command_lines,
        "configuration": configuration,
        "environment": environment_variables(commands, configuration),
        "rest_paths": rest_paths,
        **merge_runs(observed, log),
        "operations": merge_runs(operations, log),
        "chart": read_chart(checkout),
    }


def merge_runs(observed: list[Observations], log: Log) -> Observations:
    for role, metrics in observed[0]["metrics"].items():
        if "standby" in role:
            # When a standby has its copies of the slots depends on the timing.
            metrics.pop("howdah_slot_active", None)
            metrics.pop("howdah_slot_delay_seconds", None)
            metrics.pop("howdah_slot_retained_bytes", None)
    return {
        "documents": merge_documents([one["documents"] for one in observed]),
        "exit_codes": common("exit codes", [one["exit_codes"] for one in observed], log),
        "values": common("values", [one["values"] for one in observed], log),
        "rest": common("REST", [one["rest"] for one in observed], log),
        "metrics": {
            role: common(f"metrics of {role}", [one["metrics"][role] for one in observed], log)
            for role in observed[0]["metrics"]
        },
        "grpc": observed[0]["grpc"],
    }


def record_commands(program: Program, log: Log) -> dict[str, Command]:
    """Returns the commands with a sample value for each option and argument."""
    commands = read_commands(program)
    for path, command in commands.items():
        for option in command["options"].values():
            if option["value_name"]:
                values = option.get("values")
                sample = OPTION_SAMPLES.get(option["value_name"], "word")
                option["sample"] = values[0] if values else sample
            line = [spellings(option)[0], *([option["sample"]] if "sample" in option else [])]
            if not accepts(program, *path.split(), *line):
                log(f"  not accepted: {path} {' '.join(line)}")
        command["sample_arguments"] = [
            word
            for argument in command["arguments"]
            for word in ARGUMENT_SAMPLES.get(argument, ["word"])
        ]
        if not accepts(program, *path.split(), *command["sample_arguments"]):
            log(f"  not accepted: {path} {' '.join(command['sample_arguments'])}")
    return commands


def documented_rest_paths(text: str) -> list[str]:
    """Returns the paths in the table of docs/rest.md that the contract covers, and `/ready`."""
    table = re.search(r"^```table\n.*\n([^`]*)^```", text, re.MULTILINE)
    if not table:
        raise ClusterError("docs/rest.md contains no table of the paths")
    paths = [line.split()[0] for line in table[1].splitlines()]
    covered = (path for path in paths if path not in UNCOVERED_PATHS | {"/metrics"})
    return [*covered, "/ready", "/metrics"]


def merge_documents(runs: list[dict[str, KeyPaths]]) -> dict[str, KeyPaths]:
    """Merges the key paths of all runs. The field `every_run` marks those that are in all."""

    def merge(path: str, entries: list[KeyPath]) -> KeyPath:
        types = {name for entry in entries for name in entry["type"].split("|")}
        return {
            "type": "|".join(sorted(types)),
            "always": all(entry["always"] for entry in entries),
            "every_run": len(entries) == len(runs) and not path.endswith(OPTIONAL_ELEMENTS),
        }

    documents = {}
    for name in sorted({name for run in runs for name in run}):
        found = [run.get(name, {}) for run in runs]
        paths = sorted({path for one in found for path in one})
        documents[name] = {
            path: merge(path, [one[path] for one in found if path in one]) for path in paths
        }
    return documents


def common(section: str, runs: list[dict[str, Value]], log: Log) -> dict[str, Value]:
    """Returns the results that are equal in all runs."""
    for name in runs[0]:
        values = [run.get(name) for run in runs]
        if any(value != values[0] for value in values):
            log(f"  {section}, {name}: differs between runs, not recorded: {values}")
    return {
        name: value
        for name, value in runs[0].items()
        if all(run.get(name) == value for run in runs)
    }


def environment_variables(
    commands: Mapping[str, Command], configuration: Mapping[str, ConfigurationKey]
) -> dict[str, str]:
    """Returns all environment variables, each with the option or configuration key that it sets."""
    variables = {"HOWDAH_LOG": "log filter"}
    for command in commands.values():
        for name, option in command["options"].items():
            if option.get("env"):
                variables[option["env"]] = f"option {name} of every command"
    for key in configuration.values():
        for variable in key["variables"]:
            variables[variable] = f"configuration key {key['key']}"
    return dict(sorted(variables.items()))
