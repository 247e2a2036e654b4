"""A bookmark: one string with a boundary for each partition. Users store it, so it is a stored format.

It is ``b1.`` and then, in URL-safe Base64 without padding, a raw DEFLATE stream followed by its
CRC-32 in four bytes. The stream holds a msgpack array: the number of messages, ten columns with a
row for each partition, and the replica's name, which may be empty or missing. Each row is stored as
its difference from the one before, because partitions are alike. An eleventh column, if it has a 1,
says that the bookmark is astride a growth. A fourth element has the rows of ``Bookmark.ahead``. A
reader ignores further columns and elements.

[C1180] A bookmark lies between messages. It stands for all messages below its positions, and for
none of a partition that it does not name.

[C1700] While ``apply`` or ``load`` runs, nobody else can tell whether it has changed the state yet.
A bookmark that is taken then names both states. A condition uses the earlier one, a wait uses the
later one, and nothing is resumed from it.
"""

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import astuple
from itertools import accumulate, pairwise
from reprlib import repr as brief
from typing import NamedTuple

from msgspec import Struct, msgpack

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.core.values import Boundary, PartitionId, boundary_in

PREFIX = "b1."
MAX_CHARS = MAX_UNPACKED_BYTES = 1 << 20
_CHECK_BYTES, _COLUMNS = 4, 10
_RAW_DEFLATE = -zlib.MAX_WBITS


class _Stored(Struct, array_like=True):
    messages: int
    columns: list[list[int]]
    replica: str = ""
    ahead: Sequence[tuple[int, int, int, int, int, int]] = ()


_STORED = msgpack.Decoder(_Stored)


class Bookmark(NamedTuple):
    """What a bookmark holds. Only that of a replica has more than positions.

    Attributes:
        positions: in the order of their partitions' numbers. Each has its origin.
        tombstones: for each position, the seq and index below which the state needs none [C883].
        messages: how many messages were applied to the state.
        is_astride: a position lies beyond a cut, although the state may lack messages before the
            cuts. It then proves no condition [C1238].
        replica: the name of the replica that had the state, or "".
        ahead: the boundaries that the state may have reached as well [C1700].
    """

    positions: list[Boundary]
    tombstones: list[tuple[int, int]]
    messages: int
    is_astride: bool = False
    replica: str = ""
    ahead: Sequence[Boundary] = ()


def bookmark_of(
    positions: Iterable[Boundary],
    tombstones: Sequence[tuple[int, int]] = (),
    messages: int = 0,
    replica: str = "",
    *,
    is_astride: bool = False,
    ahead: Iterable[Boundary] = (),
) -> str:
    """Return the bookmark for positions of different partitions.

    One without an origin counts as a position of partition 0 of any channel.
    """
    rows = []
    for row, at in enumerate(positions):
        origin = at.origin or PartitionId(0)
        rows.append((
            origin.number, origin.vcid, origin.created_tick,
            at.seq, at.index, at.tick, at.seq - at.low, at.term,
            *(tombstones[row] if row < len(tombstones) else (0, 0)),
            *([1] if is_astride else ()),
        ))  # fmt: skip
    columns = [
        [int(value - before) for before, value in pairwise((0, *column))]
        for column in zip(*sorted(rows), strict=True)
    ]
    later = [(*astuple(at.origin or PartitionId(0)), at.seq, at.index, at.term) for at in ahead]
    stored = msgpack.encode((messages, columns, replica, *([later] if later else ())))
    return _text_of(zlib.compress(stored, wbits=_RAW_DEFLATE))


def positions_in(text: str) -> list[Boundary]:
    """Return the positions of a bookmark. Raises: as ``read_bookmark``."""
    return read_bookmark(text).positions


def read_bookmark(text: str) -> Bookmark:
    """Return what a bookmark holds. Space around it is ignored.

    Raises: InvalidRequest: the text is damaged, or is not a bookmark.
    """
    if isinstance(text, str) and len(text) <= MAX_CHARS:
        # A file or an editor may have added these.
        with suppress(ValueError, zlib.error):
            return _decode(text.lstrip("\ufeff").strip())
    raise InvalidRequest(
        f"{brief(text)} is not a bookmark, or is damaged: give the whole string that "
        "replica.bookmark or messages.bookmark returned"
    )


def _text_of(packed: bytes) -> str:
    data = packed + zlib.crc32(packed).to_bytes(_CHECK_BYTES)
    return PREFIX + urlsafe_b64encode(data).decode().rstrip("=")


def _decode(text: str) -> Bookmark:
    packed = urlsafe_b64decode(text.removeprefix(PREFIX) + "==")[:-_CHECK_BYTES]
    # This checks the prefix and the checksum, and that Base64 has ignored nothing.
    if _text_of(packed) != text:
        raise ValueError(text)
    unpacked = zlib.decompressobj(_RAW_DEFLATE).decompress(packed, MAX_UNPACKED_BYTES)
    stored = _STORED.decode(unpacked)
    messages, columns = stored.messages, stored.columns
    is_astride = len(columns) > _COLUMNS and columns[_COLUMNS][:1] == [1]
    found, last = Bookmark([], [], messages, is_astride, stored.replica), -1
    for row in zip(*map(accumulate, columns[:_COLUMNS]), strict=True):
        number, vcid, created, seq, index, tick, span, term, *end = row
        counts = vcid, created, seq, index, tick + 1, seq - span + 1, term, messages, *end
        if number <= last or min(counts) < 0 or max(number, *counts) >= 1 << 63:
            raise ValueError(text)
        origin, last, (end_seq, end_index) = PartitionId(vcid, number, created), number, end
        found.positions.append(boundary_in(origin, seq, index, tick, seq - span, term))
        found.tombstones.append((end_seq, end_index))
    if not found.positions or any(not 0 <= n < 1 << 63 for row in stored.ahead for n in row):
        raise ValueError(text)
    ahead = [
        boundary_in(PartitionId(*origin), seq, index, -1, -1, term)
        for *origin, seq, index, term in stored.ahead
    ]
    return found._replace(ahead=ahead)
