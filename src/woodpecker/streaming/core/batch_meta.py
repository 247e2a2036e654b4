"""What one log batch says of itself: the stream column, and its place in the log.

Everything an owner or a reader decides, it decides from these facts; payloads are not looked at. Ticks
of a batch's entries follow one another: entry i has ``tick + i``.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import Struct

from woodpecker.streaming.core.groups import Committed, Generation

NO_TXN = -1
NO_OFFSET = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class TableLimits:
    """Limits that shape the tables of a fold. They travel in term records: every fold obeys the same ones."""

    sessions: int = 65_536
    session_forget_us: int = 24 * 3_600_000_000  # without a batch: forgotten
    session_young_us: int = 15 * 60_000_000  # younger ones make no room for others


# ------------------------------------------------------------------------------ kinds of batches


class Data(Struct, frozen=True, kw_only=True):
    """Messages of one producer in one channel, of at most one transaction."""

    producer: str
    epoch: int  # 0: anonymous; else the seq of the Grant
    sequence: int
    size_bytes: int = 0  # of payloads, keys and properties
    txn: int = NO_TXN  # seq of the transaction's first entry
    number: int = -1  # of the transaction, the producer's
    begin: bool = False
    commit: bool = False
    abort: bool = False
    join: bool = False  # with commit: all payloads are one message
    hollow: bool = False  # its only entry is no message
    entries: int = 0  # with commit: messages of the whole transaction
    keep_alive_ms: int = 0  # with begin
    type: str = ""  # of all messages that do not name their own


class Term(Struct, frozen=True, kw_only=True):
    """A new owner, or the same one anew."""

    incarnation: str
    features: int = 1
    limits: TableLimits = TableLimits()


class Close(Struct, frozen=True, kw_only=True):
    """The owner leaves; the column's limit is exact."""


class Limit(Struct, frozen=True, kw_only=True):
    """Only moves the tick limit."""


class Create(Struct, frozen=True, kw_only=True):
    """The channel ``vcid`` begins."""

    name: str
    retention_age_s: int | None = None
    retention_bytes: int | None = None


class Delete(Struct, frozen=True, kw_only=True):
    """The channel ``vcid`` ends; its open transactions are aborted."""


class Trim(Struct, frozen=True, kw_only=True):
    """What the channel ``vcid`` delivered below the seq ``before`` is hidden."""

    before: int


class Grant(Struct, frozen=True, kw_only=True):
    """A named producer's next epoch: the seq of this batch. Aborts the open transactions of older ones."""

    producer: str


class AbortTxn(Struct, frozen=True, kw_only=True):
    """The owner gives a transaction up; the column's vcid is the transaction's."""

    txn: int
    reason: str


class Broadcast(Struct, frozen=True, kw_only=True):
    """One broadcast on the channel ``vcid``: delivered like a message. ``floor``: lowest unfinished id."""

    id: int
    floor: int
    type: str = ""


class Null(Struct, frozen=True, kw_only=True):
    """Nothing. Also what becomes of a kind that a later version added and that may be passed over."""


class Records(Struct, frozen=True, kw_only=True):
    """One record batch of a Kafka producer, as it was sent: one entry, ``count`` messages in the channel ``vcid``."""

    count: int
    size_bytes: int
    newest_ms: int  # newest create time in it
    producer: int = -1  # id; -1: none, and no session
    epoch: int = -1
    sequence: int = -1  # of its first record


class Cut(Struct, frozen=True, kw_only=True):
    """Kafka readers see the channel ``vcid`` from ``offset`` on, ours from the batch that holds it: ``before``."""

    before: int  # seq
    offset: int


class Keep(Struct, frozen=True, kw_only=True):
    """The channel ``vcid`` keeps messages for so long from now on; None: for ever."""

    retention_age_s: int | None


class Commit(Struct, frozen=True, kw_only=True):
    """Offsets that a consumer group has committed, by vcid; they may be of channels in other logs."""

    group: str
    offsets: tuple[tuple[int, Committed], ...]


class Rebalance(Struct, frozen=True, kw_only=True):
    """A group's next generation.

    If ``left`` is not None, the record amends the member list: the members that the group had stay,
    except those in ``left``, and the members of ``generation`` are added or replaced.
    """

    group: str
    generation: Generation
    left: tuple[str, ...] | None = None


class Forget(Struct, frozen=True, kw_only=True):
    """A group's offsets of these vcids go; without any, the whole group."""

    group: str
    vcids: tuple[int, ...] = ()


Body = (
    Data
    | Term
    | Close
    | Limit
    | Create
    | Delete
    | Trim
    | Grant
    | AbortTxn
    | Broadcast
    | Null
    | Records
    | Cut
    | Keep
    | Commit
    | Rebalance
    | Forget
)  # fmt: skip


# --------------------------------------------------------------------------- columns, and facts


class StreamColumn(Struct, frozen=True, kw_only=True):
    """The stream column of a log batch.

    Attributes:
        term: of the owner that wrote it.
        limit: un-persisted ticks stay below it, until a batch with another limit is acknowledged.
        low: first seq of the oldest transaction open before this batch, else its own first seq. Reading from
            there shows whole everything delivered at or after this batch.
        vcid: the channel it belongs to; 0: none.
        offset: of the first message that it delivers in its channel; -1: it delivers none, or nobody counts yet
            (``core/offsets.py``).
    """

    term: int
    limit: int
    low: int
    body: Body
    vcid: int = 0
    offset: int = NO_OFFSET


class BatchMeta(Struct, frozen=True, kw_only=True):
    """A log batch without its payloads."""

    seq: int  # of its first entry
    count: int  # entries, at least one
    tick: int  # of its first entry
    column: StreamColumn

    @property
    def end(self) -> int:
        """The seq after its last entry."""
        return self.seq + self.count

    @property
    def last_tick(self) -> int:
        """Tick of its last entry."""
        return self.tick + self.count - 1

    @property
    def size_bytes(self) -> int:
        """Of the messages it brings; of broadcasts 0."""
        body = self.column.body
        return body.size_bytes if isinstance(body, Data | Records) else 0

    @property
    def messages(self) -> int:
        """How many it brings: delivered at once, or with their transaction."""
        match self.column.body:
            case Data(hollow=hollow):
                return 0 if hollow else self.count
            case Broadcast():
                return self.count
            case Records(count=count):
                return count
        return 0
