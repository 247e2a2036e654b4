"""Packing a draft into a block: no Python loop over small entries, every payload copied once or twice.

Small payloads are joined; large ones are copied one by one into the buffer the caller hands out.
"""

from array import array
from collections.abc import Callable, Iterable
from itertools import chain
from operator import attrgetter

from msgspec import Struct

from woodpecker.errors import InvalidRequest
from woodpecker.log.formats.columns import (
    encode_batches,
    encode_controls,
    encode_headers,
    encode_timestamps,
)
from woodpecker.log.formats.compression import Buffer, code_of, compress
from woodpecker.log.formats.header import (
    FACTS_BEFORE,
    HAS_BATCHES,
    HAS_CONTROLS,
    HAS_HEADERS,
    HAS_PRODUCERS,
    HAS_TIMESTAMPS,
    HEADER_BYTES,
    MAX_BODY_BYTES,
    MAX_COLUMN_BYTES,
    MAX_ENTRIES,
    BlockHeader,
    seal_header,
)
from woodpecker.log.rules.batcher import Draft

_COPY_ONCE_BYTES = 8 << 10  # from this mean size on, copying each payload beats joining first
_JOINED_BYTES = 64 << 10
_NO_HEADER = bytes(HEADER_BYTES)
_PRODUCER = attrgetter("producer")
_join = bytearray().join

Allocate = Callable[[int], memoryview | None]


class PackedBlock(Struct, frozen=True, kw_only=True):
    """A block ready to be written: ``buffer`` is exactly its bytes, read-only: it never changes again.

    So a store may send it without a copy, even after the request was cancelled.
    """

    header: BlockHeader
    buffer: memoryview
    last_timestamp_us: int


def pack(
    draft: Draft,
    *,
    log_id: str,
    segment_id: int,
    epoch: int,
    number: int,
    prev_digest: bytes,
    base_timestamp_us: int,
    lac: int,
    compression: str = "none",
    facts_before: bool = False,
    allocate: Allocate | None = None,
) -> PackedBlock:
    """Turn a draft into a block.

    Args:
        draft: payloads are buffers of single bytes; not changed.
        prev_digest: 16 bytes, of the block before (of the log's anchor for the first).
        base_timestamp_us: time of all entries; if the draft has timestamps, its first one is taken.
        compression: "none", "zstd" or "lz4"; a body that does not shrink is stored as it is.
        facts_before: whether an earlier block of this segment changes the register.
        allocate: asked once for a buffer of the block's size. If it returns None, one is allocated
            here.
    Raises:
        InvalidRequest: above a limit of this format, or a field out of range.
    """
    payloads, timestamps = draft.payloads, draft.timestamps
    count = len(payloads)
    optional, flags = _columns(draft, count, FACTS_BEFORE if facts_before else 0)
    column_bytes = len(optional)
    raw_bytes = 4 * count + column_bytes + draft.payload_bytes
    _check_limits(draft, 4 * count + column_bytes)
    lengths = array("I", map(len, payloads))
    if sum(lengths) != draft.payload_bytes:
        raise _changed("payloads", sum(lengths), draft.payload_bytes)
    if compression != "none" and (
        buffer := _fill_compressed(
            code_of(compression), [lengths, optional, *payloads], raw_bytes, allocate
        )
    ):
        flags |= code_of(compression)
    elif allocate and (buffer := allocate(HEADER_BYTES + raw_bytes)) is not None:
        buffer = _fill(buffer[: HEADER_BYTES + raw_bytes], draft, lengths.tobytes() + optional)
    else:
        buffer = memoryview(_join([_NO_HEADER, lengths, optional, *payloads]))
        if len(buffer) - HEADER_BYTES != raw_bytes:
            raise _changed("body", len(buffer) - HEADER_BYTES, raw_bytes)
    first_us = timestamps[0] if timestamps else base_timestamp_us
    header = seal_header(
        buffer, log_id, segment_id, epoch, number, draft.base_seq, count, first_us, lac, flags,
        column_bytes, raw_bytes, prev_digest,
    )  # fmt: skip
    last_us = timestamps[-1] if timestamps else first_us
    return PackedBlock(header=header, buffer=buffer.toreadonly(), last_timestamp_us=last_us)


def pack_one(
    payload: bytes, log_id: str, segment_id: int, epoch: int, number: int, seq: int,
    timestamp_us: int, prev_digest: bytes, facts_before: bool,  # noqa: FBT001  keywords cost time
) -> PackedBlock:  # fmt: skip
    """Return what ``pack`` makes of one small plain entry, uncompressed, with a LAC of ``seq - 1``.

    Raises: InvalidRequest: a field is out of range.
    """
    size = len(payload)
    buffer = memoryview(bytearray(_NO_HEADER + size.to_bytes(4, "little") + payload))
    flags = FACTS_BEFORE if facts_before else 0
    header = seal_header(
        buffer, log_id, segment_id, epoch, number, seq, 1, timestamp_us, seq - 1, flags, 0,
        4 + size, prev_digest,
    )  # fmt: skip
    return PackedBlock(header=header, buffer=buffer.toreadonly(), last_timestamp_us=timestamp_us)


def _columns(draft: Draft, count: int, flags: int) -> tuple[bytes, int]:
    """Return the optional columns in their fixed order, and add the flags that announce them."""
    optional = b""
    if draft.timestamps is not None:
        optional, flags = encode_timestamps(draft.timestamps, count), flags | HAS_TIMESTAMPS
    if draft.headers is not None:
        optional += encode_headers(draft.headers, count)
        flags |= HAS_HEADERS
    if batches := draft.batches:
        optional += encode_batches(batches, count)
        flags |= HAS_BATCHES | HAS_PRODUCERS if any(map(_PRODUCER, batches)) else HAS_BATCHES
    if draft.controls:
        optional += encode_controls(draft.controls)
        flags |= HAS_CONTROLS
    return optional, flags


def _check_limits(draft: Draft, column_bytes: int) -> None:
    """Raise InvalidRequest if a limit of the format is exceeded."""
    if (count := len(draft.payloads)) > MAX_ENTRIES:
        raise InvalidRequest(f"a block of {count} entries: at most {MAX_ENTRIES} are allowed")
    if draft.payload_bytes > MAX_BODY_BYTES:
        raise InvalidRequest(
            f"a block of {draft.payload_bytes} bytes: at most {MAX_BODY_BYTES} are allowed"
        )
    if column_bytes > MAX_COLUMN_BYTES:
        raise InvalidRequest(
            f"headers and other columns of {column_bytes} bytes in one block: "
            f"at most {MAX_COLUMN_BYTES} are allowed"
        )


def _fill(buffer: memoryview, draft: Draft, columns: bytes) -> memoryview:
    """Write the uncompressed body into a buffer of the block's size, after room for the header."""
    pos = HEADER_BYTES
    for part in chain([columns], _parts(draft)):
        flat = memoryview(part).cast("B")
        end = pos + len(flat)
        if end <= len(buffer):
            buffer[pos:end] = flat
        pos = end
    if pos != len(buffer):
        raise _changed("body", pos - HEADER_BYTES, len(buffer) - HEADER_BYTES)
    return buffer


def _parts(draft: Draft) -> Iterable[Buffer]:
    """The payloads; small ones joined, a few at a time, so that the copy stays in the processor's cache."""
    payloads = draft.payloads
    if draft.payload_bytes >= _COPY_ONCE_BYTES * len(payloads):
        return payloads
    step = _JOINED_BYTES * len(payloads) // max(draft.payload_bytes, 1)
    return (b"".join(payloads[at : at + step]) for at in range(0, len(payloads), step))


def _fill_compressed(
    code: int, parts: list[Buffer | array[int]], raw_bytes: int, allocate: Allocate | None
) -> memoryview | None:
    """Write the compressed body after room for the header. Return None if it did not shrink."""
    raw = b"".join(parts)
    if len(raw) != raw_bytes:
        raise _changed("body", len(raw), raw_bytes)
    body = compress(code, raw)
    if len(body) >= raw_bytes:
        return None
    size_bytes = HEADER_BYTES + len(body)
    buffer = allocate(size_bytes) if allocate else None
    if buffer is None:
        buffer = memoryview(bytearray(size_bytes))
    buffer[HEADER_BYTES:size_bytes] = body
    return buffer[:size_bytes]


def _changed(what: str, actual: int, expected: int) -> InvalidRequest:
    """Build the error for inconsistent lengths, which would make the block unreadable."""
    return InvalidRequest(
        f"the {what} of a draft should have {expected} bytes but have {actual}: "
        "a payload must be a buffer of single bytes that does not change"
    )
