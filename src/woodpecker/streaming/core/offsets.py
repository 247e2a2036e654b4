"""Dense offsets, which Kafka clients use as the position of a message in its channel.

The fold counts them. A channel's next offset grows by one for each message at the point where it is
delivered: at once, or at the commit of its transaction. A large message that was sent in chunks
counts as one. The marker of a Kafka transaction also takes an offset, but holds no message.
Neither does a gap in a mirror, which takes any number of them.

[C34] Each batch that delivers messages carries its first offset in its column. A reader can
therefore begin anywhere, and a miscount is detected as corruption.

Counting begins at feature level 2. New channels start at 0. An older channel continues at the
number of seqs since its creation, which is never less than the number of its messages, and its
existing messages are numbered backwards from there.

The sequence numbers of a Kafka producer count records, separately in each channel.
"""

from collections.abc import Mapping

from msgspec import Struct

from woodpecker.streaming.core.batch_meta import (
    BatchMeta,
    Body,
    Broadcast,
    Data,
    Gap,
    JudgedData,
    Records,
)
from woodpecker.streaming.core.txn.records import Marker

# A session recognizes repeats of its newest batches, as many as a client can have in flight.
KEPT_BATCHES = 5
SEQUENCES = 1 << 31  # sequence numbers wrap around to 0 here


class Offsets(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """The offset counters of one channel.

    Attributes:
        next: the offset of the next message.
        newest_ms: the newest create time so far. It only grows.
        start: the messages below this offset are removed.
    """

    next: int = 0
    newest_ms: int = -1
    start: int = 0


class Written(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """A batch that a session wrote: its first sequence number, record count and first offset."""

    sequence: int
    count: int
    offset: int

    @property
    def next_sequence(self) -> int:
        """The sequence number that the following batch must have."""
        return (self.sequence + self.count) % SEQUENCES


class KafkaSession(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """The state of an idempotent Kafka producer in one channel. It may start at any sequence.

    Checkpoints store its fields and those of ``Written`` in this order.
    """

    epoch: int
    last_tick: int
    results: tuple[Written, ...]  # oldest first, at least one


_WITH_COUNT = Records, Gap


def delivered(body: Body, entries: int) -> int:
    """Return how many offsets a batch of ``entries`` entries takes.

    That is the number of messages that it delivers at its own position, unless it is a marker or
    has gaps.
    """
    # This runs several times for each batch, and class patterns would take thrice as long.
    if isinstance(body, _WITH_COUNT):
        return body.count
    if type(body) is Data:
        if body.txn < 0:
            return 0 if body.hollow else entries
        if not body.commit:
            return 0
        return min(1, body.entries) if body.join else body.entries
    if type(body) is JudgedData:
        return 0 if body.hollow else entries
    return entries if isinstance(body, (Broadcast, Marker)) else 0


class BackwardCount:
    """Numbers the messages in a range of the log whose batches carry no offsets [C34].

    Args:
        offsets: the next offset of each channel at ``end``. Other channels are not counted.
    """

    def __init__(self, begin: int, end: int, offsets: Mapping[int, int]) -> None:
        self._begin, self._end, self._offsets = begin, end, offsets
        self._counts = dict.fromkeys(offsets, 0)

    def add(self, meta: BatchMeta) -> int | None:
        """Count the next batch. If it has messages, return how many of its channel precede it."""
        vcid, count = meta.column.vcid, delivered(meta.column.body, meta.count)
        if not count or vcid not in self._counts or not self._begin <= meta.seq < self._end:
            return None
        self._counts[vcid] += count
        return self._counts[vcid] - count

    def offsets_at_begin(self) -> dict[int, int]:
        """Return the next offset of each channel at ``begin``, once all batches were added."""
        return {vcid: offset - self._counts[vcid] for vcid, offset in self._offsets.items()}


def counted(before: Offsets, count: int, newest_ms: int) -> Offsets:
    """Return the counters after a batch with ``count`` messages and this newest create time."""
    return Offsets(
        next=before.next + count, newest_ms=max(before.newest_ms, newest_ms), start=before.start
    )


def newest_of(meta: BatchMeta) -> int:
    """Return a batch's newest create time in ms since 1970. Native messages use their tick."""
    body = meta.column.body
    if isinstance(body, Records):
        return body.newest_ms
    # Markers and gaps are no messages, so a lookup by time must not find them.
    return -1 if isinstance(body, (Marker, Gap)) else meta.last_tick // 1000


def session_after(session: KafkaSession | None, meta: BatchMeta, records: Records) -> KafkaSession:
    """Return the session after its next batch was written."""
    written = Written(sequence=records.sequence, count=records.count, offset=meta.column.offset)
    if session is None or session.epoch != records.epoch:
        return KafkaSession(epoch=records.epoch, last_tick=meta.tick, results=(written,))
    results = (*session.results, written)[-KEPT_BATCHES:]
    return KafkaSession(epoch=session.epoch, last_tick=meta.tick, results=results)


def comes_after(sequence: int, other: int) -> bool:
    """Return whether ``sequence`` is the later of two sequence numbers, which wrap around."""
    return 0 < (sequence - other) % SEQUENCES < SEQUENCES // 2


def follows(session: KafkaSession | None, records: Records) -> bool:
    """Return whether ``records`` may be the session's next batch."""
    if session is None:
        return True
    if records.epoch != session.epoch:
        return records.epoch > session.epoch and records.sequence == 0
    return records.sequence == session.results[-1].next_sequence
