"""Reads the transactions that a Raft store of version 0.3.0 has only in its file `recent`."""

import struct
import zlib
from pathlib import Path

from howdah_compat.process import ClusterError

# A slot of the file `hwm`: a magic number, the format, a length, the mark, and a checksum.
SLOT = struct.Struct("<8sII492sI")
SLOT_OFFSETS = (0, 4096)
# The mark has this format while its transaction is not in the database.
FORMAT_WITH_RECENT = 3
PAGE_SIZE, PAGES = 4096, 128


def require_only_in_recent(raft: Path, text: bytes) -> None:
    """Requires that an acknowledged transaction in `recent` contains a text, and no other file."""
    mark_format, node_id, last = read_mark(raft / "hwm")
    if mark_format != FORMAT_WITH_RECENT:
        raise ClusterError(f"{raft}: the mark has format {mark_format}")
    recent = raft / "db-redb/recent"
    transactions = read_transactions(recent.read_bytes(), node_id, last)
    if not any(text in transaction for transaction in transactions):
        raise ClusterError(f"{recent}: none of {len(transactions)} transactions contains {text!r}")
    for path in raft.rglob("*"):
        if path.is_file() and path != recent and text in path.read_bytes():
            raise ClusterError(f"{path} contains {text!r}, too")


def read_mark(path: Path) -> tuple[int, int, int]:
    """Returns the format, the node id and the transaction of the newer valid slot."""
    data, marks = path.read_bytes(), []
    for offset in SLOT_OFFSETS:
        _, mark_format, _, mark, checksum = SLOT.unpack_from(data, offset)
        if zlib.crc32(data[offset : offset + SLOT.size - 4]) == checksum:
            sequence, rest = take_number(mark)
            node_id, rest = take_number(rest)
            marks.append((sequence, mark_format, node_id, take_number(rest)[0]))
    return max(marks)[1:]


def read_transactions(recent: bytes, node_id: int, last: int) -> list[bytes]:
    """Returns the valid transactions with consecutive numbers that end with `last`."""
    key, found = b"recent:" + node_id.to_bytes(8, "big"), []
    for number in range(last, max(last - PAGES, 0), -1):
        length, rest = take_number(recent[number % PAGES * PAGE_SIZE :][:PAGE_SIZE])
        # A record has a version byte, the transaction, which begins with its number, and a CRC.
        record, checksum = rest[:length][:-4], int.from_bytes(rest[:length][-4:], "little")
        if zlib.crc32(key + record) != checksum or take_number(record[1:])[0] != number:
            break
        found.append(record)
    return found


def take_number(data: bytes) -> tuple[int, bytes]:
    """Splits off a number in the encoding of postcard: 7 bits in each byte, the lowest first."""
    number = 0
    for position, byte in enumerate(data):
        number |= (byte & 0x7F) << (7 * position)
        if byte < 0x80:
            return number, data[position + 1 :]
    return number, b""
