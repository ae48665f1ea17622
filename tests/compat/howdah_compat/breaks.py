"""What the next release removes from the contract of the previous one.

The release notes must name each break, with its upgrade step. `test_checks.py` checks that.
"""

import re
from typing import Any

from howdah_compat.contract import Contract

# The words in the release notes, and a pattern for the entries of the contract that may be gone.
BREAKS = {
    "--door": r"dsn --door( 5000)?",
    "howdah_door_*": r"howdah_door_\w+",
    "howdah.peer.v1": r"howdah\.peer\.v1\."
    r"(Status\.(reason|troubles|writes_wait)|(Reinit|Restart)Response\.reason)",
    "howdah.raft.v1": r"howdah\.raft\.v1\.JoinResponse\.reason",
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
    return remaining
