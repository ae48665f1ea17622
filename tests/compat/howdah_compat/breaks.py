"""What the next release removes from, or changes in, the contract of the previous one.

The release notes must name each break, with its upgrade step. `test_checks.py` checks that.
"""

import re
from typing import Any

from howdah_compat.contract import Contract

# The words in the release notes, and a pattern for the entries of the contract that may be gone.
BREAKS = {
    "--door": r"dsn --door( 5000)?",
    "howdah_door_*": r"howdah_door_\w+",
    "howdah_proxy_traps_total": "howdah_proxy_traps_total",
    "howdah.peer.v1": r"howdah\.peer\.v1\."
    r"(Status\.(reason|troubles|writes_wait)|(Reinit|Restart)Response\.reason)",
    "howdah.raft.v1": r"howdah\.raft\.v1\.JoinResponse\.reason",
}

# The words in the release notes, the place of the default in the contract, and the new default.
NEW_DEFAULTS: dict[str, tuple[tuple[str, ...], str | list[str] | None]] = {
    "--synchronous-mode off": (
        ("commands", "demo", "options", "--synchronous-mode", "default"),
        "quorum",
    ),
    "synchronous_mode: off": (
        ("configuration", "bootstrap.dcs.synchronous_mode", "default"),
        "quorum",
    ),
    "synchronous_mode_strict: false": (
        ("configuration", "bootstrap.dcs.synchronous_mode_strict", "default"),
        None,
    ),
    "retentionPolicy": (("chart", "defaults", "backup", "retentionPolicy"), ""),
    "proxy.allowlist": (("configuration", "proxy.allowlist", "default"), "as pg_hba permits"),
    "settings.postgresql.pg_hba": (("chart", "defaults", "settings", "postgresql", "pg_hba"), []),
}


def without(value: Any, pattern: str) -> Any:
    """Returns a copy without the keys and the list items that match."""

    def is_gone(name: object) -> bool:
        return isinstance(name, str) and bool(re.fullmatch(pattern, name))

    if isinstance(value, dict):
        return {key: without(item, pattern) for key, item in value.items() if not is_gone(key)}
    if isinstance(value, list):
        return [without(item, pattern) for item in value if not is_gone(item)]
    return value


def without_breaks(contract: Contract) -> Contract:
    remaining: Contract = without(contract, "|".join(f"(?:{one})" for one in BREAKS.values()))
    for (*path, key), default in NEW_DEFAULTS.values():
        place: Any = remaining
        for step in path:
            place = place[step]
        place[key] = default
    return remaining
