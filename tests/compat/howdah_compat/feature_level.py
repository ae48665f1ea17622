"""Reads the feature level of a cluster from the members' snapshots; no command shows it."""

import json
import struct
from pathlib import Path

from howdah_compat.members import NAMES

# A magic number, the format, and the lengths of the metadata and of the state, which is JSON.
HEADER = struct.Struct("<8sIIQ")
# The level of version 0.1.0, which writes no snapshot when the level rises.
FIRST_LEVEL = 1


def stored_levels(root: Path) -> dict[str, int]:
    """Returns each member's level. A member writes a snapshot as soon as the level rises."""
    return {name: stored_level(root / name / "raft") for name in NAMES}


def stored_level(raft: Path) -> int:
    """Returns the level in the newest snapshot, or the first level if there is none."""
    snapshots = sorted(path for path in raft.glob("snap-*") if path.suffix != ".tmp")
    try:
        return snapshot_level(snapshots[-1].read_bytes()) if snapshots else FIRST_LEVEL
    except FileNotFoundError:
        return stored_level(raft)  # Replaced by a newer one at this moment.


def snapshot_level(snapshot: bytes) -> int:
    _, _, metadata_length, state_length = HEADER.unpack_from(snapshot)
    state = snapshot[HEADER.size + metadata_length :][:state_length]
    return int(json.loads(state).get("feature_level", 0))
