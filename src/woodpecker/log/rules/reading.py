"""Decides which segment and block a reader takes next, by following the log's hash chain.

A reader's position is a seq, the digest of the last block that it took, and that block's segment.
Segments may be closed, sealed or trimmed meanwhile, but the next block must link to that digest. So
a reader never skips an entry silently, never shows another history, and never goes back.

``fit`` judges a block:

- Take it if it links to the reader's digest. A block without entries advances only the digest.
- Skip it if it is the reader's last block, or ends at or below the reader's seq.
- Any other block breaks the chain.

``enter`` judges the segments, in the order of the manifest:

- Pass over earlier segments, and the reader's own once it is read to its end.
- The next segment must link to the reader's digest.
- If the reader's segment was trimmed, continue in the first kept one if that begins at the reader's
  seq.

If several segments begin at the same seq, all but the last are empty, and are passed over.
"""

from datetime import UTC, datetime, timedelta
from enum import Enum

from woodpecker.base.amounts import seconds_in
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest, OutOfRange
from woodpecker.log.rules.manifest import Manifest, Segment

MAX_SEQ = (1 << 63) - 1
MAX_PAUSE_MS = 1_000  # the default for the longest pause between two polls
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReaderPosition:
    """A reader's position. Everything below ``seq`` was returned or is before its start.

    ``digest`` is None until a block was taken or a segment entered at its beginning.
    """

    seq: int
    digest: bytes | None = None
    segment_id: int = -1


class Fit(Enum):
    """What a reader should do with a block at its current position."""

    TAKE = "take"
    SKIP = "skip"
    BREAK = "break"


def fit(
    position: ReaderPosition, *, base_seq: int, count: int, prev_digest: bytes, digest: bytes
) -> Fit:
    """Judge the block (base_seq, count, digests) that a source yields to a reader at ``position``."""
    end_seq = base_seq + count
    if position.digest is None:  # nothing taken yet: the start may lie inside this block
        if end_seq < position.seq or (count and end_seq == position.seq):
            return Fit.SKIP
        return Fit.TAKE if base_seq <= position.seq else Fit.BREAK
    if prev_digest == position.digest:
        return Fit.TAKE if base_seq == position.seq else Fit.BREAK
    return Fit.SKIP if digest == position.digest or end_seq <= position.seq else Fit.BREAK


def enter(position: ReaderPosition, segment: Segment, manifest: Manifest) -> ReaderPosition | None:
    """The position from which ``segment`` is read, or None if there is nothing in it for the reader.

    Raises:
        Corrupt: it does not continue what the reader has shown.
    """
    if _is_behind(position, segment):
        return None
    here = bytes.fromhex(segment.prev_digest)
    if position.digest is None:
        if segment.base_seq > position.seq:
            raise _gap(position, segment)
        digest = here if segment.base_seq == position.seq else None
        return ReaderPosition(seq=position.seq, digest=digest, segment_id=segment.id)
    if segment.id == position.segment_id:
        return position
    if segment.base_seq != position.seq:
        raise _gap(position, segment)
    # The reader's segment may be trimmed, along with empty segments between it and this one.
    is_mine_gone = position.segment_id < manifest.anchor.first_segment
    is_anchored = is_mine_gone and segment.prev_digest == manifest.anchor.digest
    if here != position.digest and not is_anchored:
        raise Corrupt(
            f"log {manifest.name!r}: segment {segment.id} does not continue what was read up to "
            f"seq {position.seq}",
            where=f"{manifest.name} segment {segment.id}",
        )
    return ReaderPosition(seq=position.seq, digest=here, segment_id=segment.id)


def _is_behind(position: ReaderPosition, segment: Segment) -> bool:
    if segment.end is None:
        return segment.id < position.segment_id
    if position.digest is None:
        return segment.end.seq <= position.seq
    if segment.id == position.segment_id:
        return segment.end.digest == position.digest.hex()
    return segment.id < position.segment_id


def _gap(position: ReaderPosition, segment: Segment) -> Corrupt:
    return Corrupt(
        f"segment {segment.id} begins at seq {segment.base_seq}, a reader is at {position.seq}",
        where=f"segment {segment.id}",
    )


def is_read_through(position: ReaderPosition, segment: Segment) -> bool:
    """Whether a closed segment was read to its end E.

    Raises:
        Corrupt: the reader has read entries past that end.
    """
    end = segment.end
    if end is None or position.segment_id != segment.id:
        return False
    if position.seq > end.seq:
        raise Corrupt(
            f"segment {segment.id} ends at seq {end.seq}, but entries up to {position.seq} were read",
            where=f"segment {segment.id}",
        )
    return position.digest is not None and position.digest.hex() == end.digest


def check_position(position: ReaderPosition, manifest: Manifest) -> None:
    """Check a reader's position against the current manifest before it continues.

    Raises:
        OutOfRange(earliest=): what comes next was trimmed.
        Corrupt: what was shown is not in the log any more.
    """
    if position.seq < manifest.trim_point:
        raise OutOfRange(
            f"log {manifest.name!r}: seq {position.seq} was trimmed; the earliest is "
            f"{manifest.trim_point}",
            earliest=manifest.trim_point,
        )
    if (
        position.digest is not None
        and manifest.open_segment is None
        and position.seq > manifest.next_seq
    ):
        raise Corrupt(
            f"log {manifest.name!r} ends at seq {manifest.next_seq}, but entries up to {position.seq} "
            "were read" + (" (a loss was accepted)" if manifest.losses else ""),
            where=manifest.name,
        )


def is_finished(position: ReaderPosition, manifest: Manifest) -> bool:
    """Whether the log was ended and everything in it read: nothing will ever follow.

    Raises:
        OutOfRange(tail=): it ended below the position the reader waits for.
    """
    if not manifest.ended or manifest.open_segment is not None:
        return False
    if position.seq > manifest.next_seq:
        raise beyond_tail(manifest.name, position.seq, manifest.next_seq)
    return position.seq == manifest.next_seq


def beyond_tail(name: str, seq: int, tail: int) -> OutOfRange:
    """The error for a position that was not written yet."""
    return OutOfRange(
        f"log {name!r}: seq {seq} is beyond the tail {tail}; read with follow=True to wait for it",
        tail=tail,
    )


# --- where to start and end -----------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class AtSeq:
    """This seq."""

    seq: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BeforeTail:
    """``count`` entries before the tail, or the earliest entry if there are fewer."""

    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AtTime:
    """The first entry with a timestamp at or after this one."""

    timestamp_us: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Earliest:
    """The first entry that is not trimmed."""


Spot = AtSeq | BeforeTail | AtTime | Earliest
EndSpot = AtSeq | BeforeTail | AtTime


def absolute[T](position: T, now_us: int) -> T | datetime:
    """Turn a timedelta or a duration such as "1h" into the time that long ago, whatever its sign.

    Any other start or end of a range is returned unchanged.
    """
    seconds = None
    if isinstance(position, timedelta):
        seconds = abs(position.total_seconds())
    elif isinstance(position, str):
        seconds = seconds_in(position.removeprefix("-"))
    if seconds is None:
        return position
    return EPOCH + timedelta(microseconds=max(0, now_us - round(seconds * 1e6)))


def parse_start(start: object) -> Spot:
    """What a ``start`` argument means: seq, -n, "earliest", "latest", datetime, or with a ``position``.

    Raises: InvalidRequest.
    """
    if isinstance(start, str) and start in ("earliest", "latest"):
        return Earliest() if start == "earliest" else BeforeTail(count=0)
    if isinstance(start, datetime):
        return AtTime(timestamp_us=as_timestamp_us(start))
    position = getattr(start, "position", start)
    if isinstance(position, int) and not isinstance(position, bool):
        if position < 0 and position is start:
            return BeforeTail(count=-position)
        if 0 <= position <= MAX_SEQ:
            return AtSeq(seq=position)
    raise InvalidRequest(
        f"start={start!r}: use a seq, -n (n before the tail), 'earliest', 'latest', "
        "a datetime with a timezone, a duration such as '1h', or a cursor"
    )


def parse_end(end: object) -> EndSpot | None:
    """What an ``end`` argument (exclusive) means: seq, datetime, "tail", or None.

    Raises: InvalidRequest.
    """
    if end is None:
        return None
    if isinstance(end, str) and end == "tail":
        return BeforeTail(count=0)
    if isinstance(end, datetime):
        return AtTime(timestamp_us=as_timestamp_us(end))
    if isinstance(end, int) and not isinstance(end, bool) and 0 <= end <= MAX_SEQ:
        return AtSeq(seq=end)
    raise InvalidRequest(
        f"end={end!r}: use a seq, a datetime with a timezone, a duration such as '1h', or 'tail'"
    )


def check_pause(max_pause_ms: object) -> None:
    """Raise InvalidRequest unless this can be a reader's longest pause between two polls."""
    if not isinstance(max_pause_ms, int | float) or not 10 <= max_pause_ms <= 3_600_000:
        raise InvalidRequest(f"max_pause_ms={max_pause_ms!r}: use 10 to 3,600,000 milliseconds")


def as_timestamp_us(moment: datetime) -> int:
    """Microseconds since 1970; times before that are 0.

    Raises: InvalidRequest: without a timezone.
    """
    if moment.utcoffset() is None:
        raise InvalidRequest(
            f"datetime {moment.isoformat()} has no timezone: it is ambiguous; use datetime(..., tzinfo=timezone.utc) "
            "or .astimezone()"
        )
    return max(0, (moment - EPOCH) // timedelta(microseconds=1))
