"""Records the structure of JSON documents: the key paths and the types of their values."""

import re
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

from howdah_compat.contract import KeyPaths

# Objects with user-defined keys. The contract covers the types of their values, not the keys.
MAPS = {
    "members[].tags",
    "members[].pending_restart",
    "members[].pending_restart_reason",
    "tags",
    "pending_restart_reason",
    "postgresql.parameters",
    "slots",
}
# Null for a time that a scenario can miss: from the start of a standby until it replays a commit,
# while the leader's status is late, and until an outage is recorded.
BRIEFLY_NULL = {"xlog.replayed_timestamp", "candidates", "howdah.candidates", "[].outage"}
ROOT = "."


@dataclass
class Occurrences:
    types: set[str] = field(default_factory=set)
    count: int = 0
    # How many of the values are objects. A key that all of them have occurs equally often.
    objects: int = 0


class StructureRecorder:
    """Merges all documents that are added under the same name."""

    def __init__(self) -> None:
        self.documents: defaultdict[str, defaultdict[str, Occurrences]] = defaultdict(
            lambda: defaultdict(Occurrences)
        )

    def add(self, name: str, value: Any) -> None:
        self._add(self.documents[name], "", value)

    def update(self, other: "StructureRecorder") -> None:
        for name, paths in other.documents.items():
            for path, added in paths.items():
                occurrences = self.documents[name][path]
                occurrences.types |= added.types
                occurrences.count += added.count
                occurrences.objects += added.objects

    def _add(self, paths: defaultdict[str, Occurrences], path: str, value: Any) -> None:
        occurrences = paths[path]
        occurrences.types.add(type_name(value))
        if path in BRIEFLY_NULL:
            occurrences.types.add("null")
        occurrences.count += 1
        if isinstance(value, dict) and path in MAPS:
            for entry in value.values():
                self._add(paths, path + "{}", entry)
        elif isinstance(value, dict):
            occurrences.objects += 1
            for key, entry in value.items():
                self._add(paths, f"{path}.{key}" if path else key, entry)
        elif isinstance(value, list):
            # A list inside a list is a row: each position has its own meaning and its own path.
            is_row = path.endswith("]")
            for position, entry in enumerate(value):
                self._add(paths, f"{path}[{position}]" if is_row else path + "[]", entry)

    def result(self) -> dict[str, KeyPaths]:
        return {
            name: {
                path or ROOT: {
                    "type": "|".join(sorted(at.types)),
                    "always": is_element(path) or at.count >= paths[parent(path)].objects,
                }
                for path, at in sorted(paths.items())
            }
            for name, paths in self.documents.items()
        }


def is_element(path: str) -> bool:
    """Returns whether the path is the root, an element of a list or a value of a map."""
    return path == "" or path.endswith(("]", "}"))


def parent(path: str) -> str:
    if is_element(path):
        return re.sub(r"(\[\d*\]|\{\})$", "", path)
    return path.rpartition(".")[0]


def type_name(value: Any) -> str:
    names = {
        type(None): "null",
        bool: "boolean",
        int: "integer",
        float: "number",
        str: "string",
        list: "array",
        dict: "object",
    }
    return names[type(value)]
