"""Batch metadata: the stream column of a log batch, and the batch's position in the log.

Leaders and readers make all their decisions from this metadata, and never from payloads. The
entries of a batch have consecutive ticks: entry i has ``tick + i``.
"""

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.archive.records import ChangeArchives, SetPolicy
from woodpecker.streaming.core.groups.members import MemberRecord
from woodpecker.streaming.core.groups.records import Committed, Generation
from woodpecker.streaming.core.groups.share import ShareRecord
from woodpecker.streaming.core.queues.records import QueueRecord
from woodpecker.streaming.core.splits.records import Cede, SharedBytes
from woodpecker.streaming.core.subscriptions.records import SubscriptionRecord
from woodpecker.streaming.core.tables.finishes import Finish
from woodpecker.streaming.core.tables.holds import ChangeHold
from woodpecker.streaming.core.tables.idleness import Elapsed
from woodpecker.streaming.core.tables.key_guards import GuardKeys
from woodpecker.streaming.core.tables.owners import SetOwner
from woodpecker.streaming.core.txn.records import TxnRecord

NO_TXN = -1
NO_OFFSET = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class TableLimits:
    """Limits on the tables of a fold. Term records carry them, so all folds use the same ones."""

    sessions: int = 65_536
    session_forget_us: int = 24 * 3_600_000_000  # a session idle for this long is forgotten
    session_young_us: int = 15 * 60_000_000  # younger sessions are not evicted to make room


# ------------------------------------------------------------------------------ kinds of batches


class Data(Struct, frozen=True, kw_only=True):
    """Messages from one producer to one channel, which belong to at most one transaction."""

    producer: str
    epoch: int  # 0 for an anonymous producer, otherwise the seq of its Grant
    sequence: int
    size_bytes: int = 0  # of payloads, keys and properties
    txn: int = NO_TXN  # seq of the transaction's first entry
    number: int = -1  # the producer's own number for the transaction
    begin: bool = False
    commit: bool = False
    abort: bool = False
    join: bool = False  # with commit: all payloads are one message
    hollow: bool = False  # its only entry is a placeholder and not a message
    entries: int = 0  # with commit: the number of messages in the whole transaction
    keep_alive_ms: int = 0  # with begin
    type: str = ""  # the type of all messages that have none of their own


class JudgedData(Data, frozen=True, kw_only=True):
    """What is left of a batch in which conditions have failed, with their verdicts [C1236].

    If no message is left, it is hollow and belongs to no channel.
    """

    conflicts: bytes  # as ``core/write/conditions.py`` packs them


class Term(Struct, frozen=True, kw_only=True):
    """Starts a term, under a new leader or again under the same one."""

    incarnation: str
    features: int = 1
    limits: TableLimits = TableLimits()


class Close(Struct, frozen=True, kw_only=True):
    """Marks that the leader shut down cleanly. The tick limit in its column is exact."""


class Limit(Struct, frozen=True, kw_only=True):
    """Moves the tick limit, and lets the fold evict old sessions of Kafka producers."""


class Create(Struct, frozen=True, kw_only=True):
    """Creates the channel ``vcid``."""

    name: str
    retention_age_s: int | None = None
    retention_bytes: int | None = None


class Delete(Struct, frozen=True, kw_only=True):
    """Deletes the channel ``vcid`` and aborts its open transactions."""


class Trim(Struct, frozen=True, kw_only=True):
    """Hides what the channel ``vcid`` delivered below the seq ``before``."""

    before: int


class Grant(Struct, frozen=True, kw_only=True):
    """Gives a named producer its next epoch, which is the seq of this batch [C9].

    It aborts the open transactions of the producer's older epochs.
    """

    producer: str


class AbortTxn(Struct, frozen=True, kw_only=True):
    """Aborts a transaction on the leader's decision. The column's vcid is the transaction's."""

    txn: int
    reason: str


class Broadcast(Struct, frozen=True, kw_only=True):
    """One broadcast on the channel ``vcid``, which is delivered like a message.

    ``floor`` is the lowest id of an unfinished broadcast. ``size_bytes`` is the size of its payload,
    for storage quotas. It is 0 if an earlier version wrote it, or if offsets are not counted yet.
    """

    id: int
    floor: int
    type: str = ""
    size_bytes: int = 0


class Null(Struct, frozen=True, kw_only=True):
    """Does nothing. It also stands for a kind from a later version that may safely be skipped."""


class Records(Struct, frozen=True, kw_only=True):
    """One record batch of a Kafka producer, stored as it was sent.

    It is one log entry, and takes ``count`` offsets of the channel ``vcid``. A producer's batch
    has a record for each of them, but readers also accept gaps.
    """

    count: int
    size_bytes: int
    newest_ms: int  # newest create time in it
    producer: int = -1  # the producer id, or -1 if there is none and therefore no session
    epoch: int = -1
    sequence: int = -1  # of its first record


class TxnRecords(Records, frozen=True, kw_only=True):
    """A record batch that belongs to the transaction ``number`` of its producer.

    ``core/tables/participants.py`` has the outcomes of these transactions.
    """

    number: int
    transactional_id: str


class Cut(Struct, frozen=True, kw_only=True):
    """Moves the start of the channel ``vcid`` forward.

    The messages below the seq ``before`` are removed, and so are those below ``offset``.
    """

    before: int  # seq
    offset: int


class ExactCut(Cut, frozen=True, kw_only=True):
    """A cut that also has the seq and index right after the last removed message [C122]."""

    removed_end: tuple[int, int]


class Keep(Struct, frozen=True, kw_only=True):
    """Sets the retention age of the channel ``vcid``. None keeps its messages forever."""

    retention_age_s: int | None


class Commit(Struct, frozen=True, kw_only=True):
    """The offsets that a consumer group committed, by vcid. The channels may be in other logs."""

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
    """Deletes a group's offsets for these vcids, or the whole group if no vcid is given."""

    group: str
    vcids: tuple[int, ...] = ()


class CreateMirror(Create, frozen=True, kw_only=True):
    """Creates a channel that only copiers may write to (``core/mirror/rules.py``)."""


class MirroredRecords(Records, frozen=True, kw_only=True):
    """A committed record batch from the source of a mirror, which begins no producer's session."""

    leader_epoch: int  # the source's


class Gap(Struct, frozen=True, kw_only=True):
    """Takes ``count`` offsets of a mirror, at which its source has no committed message."""

    count: int
    leader_epoch: int  # the source's


class MirroredCommit(Commit, frozen=True, kw_only=True):
    """The offsets that a consumer group has committed in the source of a mirror."""

    subscribes: bool = False  # its protocol type there is "consumer"


class MirrorComplete(Struct, frozen=True, kw_only=True):
    """Stores the code of a copy's health, as in ``core/mirror/health.py`` [C195]."""

    complete_ms: int


class Promote(Struct, frozen=True, kw_only=True):
    """Turns the mirror ``vcid`` into an ordinary channel."""


class Revert(Struct, frozen=True, kw_only=True):
    """Makes the channel ``vcid`` a mirror again [C285]."""


class Grow(Struct, frozen=True, kw_only=True):
    """Cuts the channel ``vcid``, whose keys are from now on divided among ``count`` partitions."""

    count: int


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
    | Gap
    | MirrorComplete
    | Promote
    | Revert
    | Grow
    | SetPolicy
    | ChangeArchives
    | TxnRecord
    | MemberRecord
    | QueueRecord
    | ShareRecord
    | SubscriptionRecord
    | ChangeHold
    | SetOwner
    | GuardKeys
    | Finish
    | Elapsed
    | Cede
    | SharedBytes
)  # fmt: skip


# ------------------------------------------------------------------------- columns and metadata


class StreamColumn(Struct, frozen=True, gc=False):
    """The stream column of a log batch.

    Attributes:
        term: the term of the leader that wrote the batch.
        limit: ticks that are not in the log stay below this, until a batch with another limit is
            acknowledged [C14].
        low: the first seq of the oldest transaction that was open before this batch, or else the
            batch's own first seq. Reading from there yields, complete, everything that is delivered
            at or after this batch.
        vcid: the channel that the batch belongs to, or 0 for none.
        offset: the offset of the first message that the batch delivers in its channel. It is -1 if
            the batch delivers none, or if offsets are not counted yet (``core/offsets.py``).
    """

    term: int
    limit: int
    low: int
    body: Body
    vcid: int = 0
    offset: int = NO_OFFSET


class BatchMeta(Struct, frozen=True, gc=False):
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
        """The tick of its last entry."""
        return self.tick + self.count - 1

    @property
    def size_bytes(self) -> int:
        """The size of its messages."""
        body = self.column.body
        return body.size_bytes if isinstance(body, (Data, Records, Broadcast)) else 0

    @property
    def messages(self) -> int:
        """The number of its messages, whether delivered at once or with their transaction."""
        body = self.column.body
        if isinstance(body, Records):
            return body.count
        if isinstance(body, Data):
            return 0 if body.hollow else self.count
        return self.count if isinstance(body, Broadcast) else 0
