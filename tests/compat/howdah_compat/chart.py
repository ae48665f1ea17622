"""Checks that the Helm chart accepts the values of a recorded version, with the same defaults."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from howdah_compat.contract import Chart
from howdah_compat.report import Report

CHART = Path("deploy/kubernetes")
# Keywords of the schema that restrict nothing, or that `restrictions` compares itself.
NO_LIMITS = {"$schema", "definitions", "description", "title", "properties"}
SUBSCHEMAS = ("additionalProperties", "items", "propertyNames")


def read_chart(checkout: Path) -> Chart:
    schema = json.loads((checkout / CHART / "values.schema.json").read_text())
    definitions = schema.pop("definitions", {})
    return {
        "schema": without_references(schema, definitions),
        "defaults": yaml.safe_load((checkout / CHART / "values.yaml").read_text()),
    }


def without_references(schema: Any, definitions: dict[str, Any]) -> Any:
    if not isinstance(schema, dict):
        return schema
    if "$ref" in schema:
        name = schema["$ref"].removeprefix("#/definitions/")
        return without_references(definitions[name], definitions)
    return {key: without_references(value, definitions) for key, value in schema.items()}


def check_chart(recorded: Chart, current: Chart, report: Report) -> None:
    found = restrictions("", recorded["schema"], current["schema"])
    for path, problem in found:
        report.check(not problem, f"chart value `{path or '.'}`", problem)
    defaults = dict(leaves("", current["defaults"]))
    for path, value in leaves("", recorded["defaults"]):
        # An empty map can have got keys.
        if value != {} or not any(other.startswith(f"{path}.") for other in defaults):
            report.check_equal(f"default of chart value `{path}`", value, defaults.get(path))


def leaves(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict) and value:
        for key, entry in value.items():
            yield from leaves(child(path, key), entry)
    else:
        yield path, value


def child(path: str, key: str) -> str:
    return f"{path}.{key}" if path else key


def restrictions(path: str, old: Any, new: Any) -> Iterator[tuple[str, str]]:
    """Yields a path and a problem for each comparison. The problem is empty if there is none."""
    if old is False:
        return
    if new is False:
        yield path, "is no longer accepted"
        return
    old, new = ({} if one is True else one for one in (old, new))
    for keyword, limit in new.items():
        if keyword in SUBSCHEMAS:
            yield from restrictions(child(path, "*"), old.get(keyword, True), limit)
        elif keyword not in NO_LIMITS:
            problem = f"{keyword} was {json.dumps(old.get(keyword))}, is {json.dumps(limit)}"
            yield path, "" if admits(keyword, old.get(keyword), limit) else problem
    old_keys, new_keys = old.get("properties", {}), new.get("properties", {})
    for key, schema in old_keys.items():
        if key in new_keys:
            yield from restrictions(child(path, key), schema, new_keys[key])
        elif schema is not False:
            yield child(path, key), "no longer exists"
    for key, schema in new_keys.items():
        if schema is False and key not in old_keys:
            yield from restrictions(child(path, key), old.get("additionalProperties", True), False)


def admits(keyword: str, old: Any, new: Any) -> bool:
    """Returns whether the new limit admits every value that the old one admits."""
    if old is None or old == new:
        return bool(old == new)
    match keyword:
        case "type" | "enum":
            old, new = (one if isinstance(one, list) else [one] for one in (old, new))
            result = all(one in new or (one == "integer" and "number" in new) for one in old)
        case "required":
            result = set(new) <= set(old)
        case "minimum" | "minLength":
            result = new <= old
        case "maximum" | "maxLength":
            result = new >= old
        case _:
            result = keyword == "pattern" and new.startswith(f"{old}|")
    return bool(result)
