"""Dense offsets: what Kafka's clients call the place of a message in its channel.

The fold counts. A channel's next offset grows by one for each message where it is delivered: at once, or for a
transaction where its commit stands (a large message in pieces is one).

[C34] Each batch that delivers says its first offset in its column, so a reader can begin anywhere, and a miscount shows
as corruption.

Counting begins with feature level 2, at 0 in new channels. Those from before go on at the number of seqs
since their creation, which is never less than their messages; those count down from there.

Sessions of Kafka's producers count records, in each channel for itself.
"""

from __future__ import annotations

from msgspec import Struct, structs

from woodpecker.streaming.core.batch_meta import BatchMeta, Body, Broadcast, Data, Records

COUNTING = 2  # feature level from which on offsets are counted
KEPT_BATCHES = (
    5  # newest of a session, whose repeats are known: what clients have in flight at most
)
SEQUENCES = 1 << 31  # they begin again at 0


class Offsets(Struct, frozen=True, kw_only=True):
    """Of one channel.

    Attributes:
        next: of the next message. newest_ms: newest create time so far, so that it only grows.
        start: nothing below it is shown to Kafka's clients, by their own wish.
    """

    next: int = 0
    newest_ms: int = -1
    start: int = 0


class Written(Struct, frozen=True, kw_only=True):
    """A batch of a session: its first sequence, and where it lies."""

    sequence: int
    count: int
    offset: int

    @property
    def next_sequence(self) -> int:
        """Of the batch that follows."""
        return (self.sequence + self.count) % SEQUENCES


class KafkaSession(Struct, frozen=True, kw_only=True):
    """One idempotent Kafka producer in one channel; it may have begun anywhere."""

    epoch: int
    last_tick: int
    results: tuple[Written, ...]  # oldest first, at least one


def delivered(body: Body, entries: int) -> int:
    """How many messages a batch of so many entries delivers where it stands."""
    match body:
        case Data(txn=txn, hollow=hollow) if txn < 0:
            return 0 if hollow else entries
        case Data(commit=True):
            return min(1, body.entries) if body.join else body.entries
        case Records(count=count):
            return count
        case Broadcast():
            return entries
    return 0


def counted(before: Offsets, meta: BatchMeta, count: int) -> Offsets:
    """After a batch that delivered so many."""
    newest_ms = max(before.newest_ms, newest_of(meta))
    return Offsets(next=before.next + count, newest_ms=newest_ms, start=before.start)


def newest_of(meta: BatchMeta) -> int:
    """The newest create time in a batch, milliseconds since 1970; our own messages have their tick."""
    body = meta.column.body
    return body.newest_ms if isinstance(body, Records) else meta.last_tick // 1000


def went_on(session: KafkaSession | None, meta: BatchMeta, records: Records) -> KafkaSession:
    """The session after its next batch."""
    written = Written(sequence=records.sequence, count=records.count, offset=meta.column.offset)
    if session is None or session.epoch != records.epoch:
        return KafkaSession(epoch=records.epoch, last_tick=meta.tick, results=(written,))
    results = (*session.results, written)[-KEPT_BATCHES:]
    return structs.replace(session, last_tick=meta.tick, results=results)


def follows(session: KafkaSession | None, records: Records) -> bool:
    """Whether the batch may be the session's next one."""
    if session is None:
        return True
    if records.epoch != session.epoch:
        return records.epoch > session.epoch and records.sequence == 0
    return records.sequence == session.results[-1].next_sequence
