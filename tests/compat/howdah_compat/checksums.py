"""Compares the replicated states of two members, by their checksums after the same entry."""

from pathlib import Path
from typing import Any

from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from howdah_compat.grpc_api import open_channel
from howdah_compat.members import ADDRESSES, Members
from howdah_compat.process import poll
from howdah_compat.report import Report

LOG = "/howdah.control.v1.Control/Log"
# The numbers of the fields of LogResponse.
APPLIED_INDEX, STATE_CHECKSUM = 2, 3
# The comparison ends when the members were seen at this many common indexes.
COMPARISONS = 3

Checksums = dict[int, int]


def read_checksum(name: str, keys: Path) -> Checksums:
    """Returns the member's last applied index, with the checksum of its state."""
    with open_channel(ADDRESSES[name]["control"], keys) as channel:
        call: Any = channel.unary_unary(LOG)
        response = Empty.FromString(call(b"", timeout=20))
    unknown: Any = UnknownFieldSet(response)
    fields: dict[int, Any] = {one.field_number: one.data for one in unknown}
    return {fields[APPLIED_INDEX]: fields[STATE_CHECKSUM]}


def check_states(members: Members, names: tuple[str, str], subject: str, report: Report) -> None:
    """`names` are a member with the old version, and one with the new version."""
    old: Checksums = {}
    new: Checksums = {}

    def has_enough() -> bool:
        for name, checksums in zip(names, (old, new), strict=True):
            checksums.update(read_checksum(name, members.root / "admin"))
        return len(old.keys() & new.keys()) >= COMPARISONS

    poll(has_enough)
    compare_checksums(old, new, subject, report)


def compare_checksums(old: Checksums, new: Checksums, subject: str, report: Report) -> None:
    common = sorted(old.keys() & new.keys())
    report.check(common, f"{subject}, states", "the members never had the same index")
    different = [index for index in common if old[index] != new[index]]
    report.check(not different, f"{subject}, states", f"differ after the entries {different}")
