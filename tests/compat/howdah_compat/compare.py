"""Compares the results of the scenario with a contract.

Additions are compatible: a new key, metric, label or field. Everything that the contract contains
must still exist, with a compatible type and the same number, code or value. Only JSON keys that
depend on the timing can be missing.
"""

import json
from collections.abc import Container

from howdah_compat.contract import CHANGING, GrpcApi, KeyPath, KeyPaths, Metric, Observations
from howdah_compat.process import Value
from howdah_compat.report import Report


def compare(contract: Observations, observed: Observations, report: Report) -> None:
    for name, paths in contract["documents"].items():
        compare_document(name, paths, observed["documents"].get(name), report)
    for name, code in contract["exit_codes"].items():
        report.check_equal(f"exit code of `{name}`", code, observed["exit_codes"].get(name))
    for name, value in contract["values"].items():
        report.check_equal(f"value of `{name}`", value, observed["values"].get(name))
    for request, result in contract["rest"].items():
        current = observed["rest"].get(request)
        for field, recorded in result.items():
            value = current.get(field) if current else None
            report.check_equal(f"REST, {request}, {field}", recorded, value)
    for role, metrics in contract["metrics"].items():
        for name, metric in metrics.items():
            current_metric = observed["metrics"].get(role, {}).get(name)
            compare_metric(f"metric {name} ({role})", metric, current_metric, report)
    compare_grpc(contract["grpc"], observed["grpc"], report)


def agrees(contract: Observations, observed: Observations, tag: str | None) -> bool:
    """Returns whether a part of a scenario has the recorded results.

    With a tag, the part consists of the results whose names contain it. Otherwise, it consists of
    the observed results except for the documents, to which other parts add keys.
    """

    def select(recorded: dict[str, Value], current: Container[str]) -> dict[str, Value]:
        return {
            name: value
            for name, value in recorded.items()
            if (tag in name if tag else name in current)
        }

    part: Observations = {
        "documents": select(contract["documents"], ()),
        "exit_codes": select(contract["exit_codes"], observed["exit_codes"]),
        "values": select(contract["values"], observed["values"]),
        "rest": select(contract["rest"], observed["rest"]),
        "metrics": select(contract["metrics"], observed["metrics"]),
        "grpc": observed["grpc"],
    }
    report = Report()
    compare(part, observed, report)
    return not report.failures


def compare_document(
    name: str, recorded: KeyPaths, current: KeyPaths | None, report: Report
) -> None:
    if current is None:
        report.check(False, f"JSON of `{name}`", "was not returned")
        return
    is_changing = name.startswith(CHANGING)
    for path, old in recorded.items():
        subject = f"JSON of `{name}`, `{path}`"
        new = current.get(path)
        if new:
            problem = find_incompatibility(old, new, only_type=is_changing)
            report.check(problem is None, subject, problem or "")
        elif old.get("every_run", True) and not is_changing:
            report.check(False, subject, "is missing")
        else:
            report.not_observed += 1


def find_incompatibility(old: KeyPath, new: KeyPath, only_type: bool) -> str | None:
    old_types, new_types = set(old["type"].split("|")), set(new["type"].split("|"))
    accepted = old_types | {"null"}
    if "number" in old_types:
        accepted.add("integer")
    # A key that was always null has no recorded type.
    if old_types != {"null"} and not new_types <= accepted:
        return f"was {old['type']}, is {new['type']}"
    if only_type:
        return None
    if "null" in new_types - old_types:
        return "was never null, can now be null"
    if old["always"] and not new["always"]:
        return "was always present, is now sometimes missing"
    return None


def compare_metric(subject: str, recorded: Metric, current: Metric | None, report: Report) -> None:
    if current is None:
        report.check(False, subject, "no longer exists")
        return
    report.check_equal(f"{subject}, type", recorded["type"], current["type"])
    missing = sorted(set(recorded["labels"]) - set(current["labels"]))
    report.check(not missing, f"{subject}, labels", f"missing: {missing}")


def compare_grpc(recorded: GrpcApi, current: GrpcApi, report: Report) -> None:
    for name in recorded["services"]:
        report.check(name in current["services"], f"gRPC service {name}", "no longer exists")

    def check_entry(subject: str, old: object, new: object) -> None:
        changed = f"was {json.dumps(old)}, is {json.dumps(new)}"
        report.check(new == old, subject, "no longer exists" if new is None else changed)

    for name, method in recorded["methods"].items():
        check_entry(f"gRPC method {name}", method, current["methods"].get(name))
    for name, field in recorded["fields"].items():
        check_entry(f"gRPC field {name}", field, current["fields"].get(name))
    for name, values in recorded["enums"].items():
        new_values = current["enums"].get(name)
        known = {value: new_values.get(value) for value in values} if new_values else None
        check_entry(f"gRPC enum {name}", values, known)
    check_reused_numbers(recorded, current, report)
    report.check_equal("gRPC, error of a failed call", recorded["error"], current["error"])


def check_reused_numbers(recorded: GrpcApi, current: GrpcApi, report: Report) -> None:
    """A field must not have a number that another field had in the recorded version."""
    recorded_names = {
        (name.rpartition(".")[0], field["number"]): name
        for name, field in recorded["fields"].items()
    }
    for name, field in current["fields"].items():
        recorded_name = recorded_names.get((name.rpartition(".")[0], field["number"]), name)
        if recorded_name != name:
            report.check(False, f"gRPC field {name}", f"reuses the number of {recorded_name}")
