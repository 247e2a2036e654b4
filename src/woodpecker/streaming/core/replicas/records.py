"""What the service stores about a channel's replicas.

A channel has one hidden log for them (``names.py``), which has no entries. Each replica's
``ReplicaRecord`` is the data of a cursor of that log, and changes only by compare-and-swap. Each
snapshot's ``SnapshotHead`` is an object of that log, and never changes.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.channel_snapshots import SnapshotPosition

WHOLE = -1  # the ``partition`` of a replica that follows all partitions

# The forms of a snapshot: what ``save`` wrote, what ``checkpoint`` made, and the parts of 0.6.0.
STREAM, FILES, ADOPTED = "stream", "files", "adopted"

MOST_SNAPSHOTS = 100  # in the list of one replica
MOST_OBJECTS = 20_000  # of one snapshot
MOST_ROOT_BYTES = 256 << 10
MOST_TEXT_CHARS = 200  # of a node's name, a problem or a store's URL in a record


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotFolder:
    """The objects of a log whose names begin with ``prefix``. They all belong to one replica.

    Attributes:
        log: the name of the user's log, or "" for the channel's hidden log.
        store: the URL of that log's store without secrets, or "" if it is the service's own.
    """

    prefix: str = ""
    log: str = ""
    store: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotObject:
    """An object, whose name in its log is its folder's prefix and ``name``.

    ``digest`` is the result of ``log.formats.records.digest_of`` for its bytes, or "".
    """

    name: str
    size: int
    digest: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeepPolicy:
    """What a replica keeps: ``keep_snapshots`` and ``keep_history_s``, and its last saver's ``trim``."""

    snapshots: int = 2
    history_s: int = 0
    trims: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class KeepOptions:
    """What one node wants its replica to keep. None leaves the record's value as it is."""

    snapshots: int | None = None
    history_s: int | None = None
    trims: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotHead:
    """Describes one snapshot well enough to load it, to copy it, and to list it again in a repair.

    Attributes:
        replica, partition, replica_id: as ``name``, ``partition`` and ``id`` of its record.
        number, token: those of its save. Later snapshots have higher numbers.
        positions: one for each partition that the replica follows.
        messages: the number of messages that were applied to its state.
        saved_ms: when it was listed, since 1970.
        size: the bytes of the state, as its ``load`` or ``restore`` gets them.
        form: STREAM, FILES or ADOPTED.
        objects: all that it needs in ``folder``, including those that it shares with its base.
        root: tells the client how to find and verify the parts, and may hold a small state itself.
            The service never looks into it.
    """

    replica: str
    partition: int = WHOLE
    replica_id: str
    number: int
    token: str
    positions: tuple[SnapshotPosition, ...] = ()
    messages: int = 0
    saved_ms: int = 0
    size: int = 0
    node: str = ""
    form: str = STREAM
    keep: KeepPolicy = KeepPolicy()
    folder: SnapshotFolder = SnapshotFolder()
    objects: tuple[SnapshotObject, ...] = ()
    root: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedSnapshot:
    """A snapshot in a record.

    Attributes:
        state_us: its state has no message with a later tick.
        problem: why it is damaged, or "". The next listing evicts it.
    """

    number: int
    token: str
    state_us: int = 0
    problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SaveLease:
    """The one save that may be listed next. ``base`` is the number of its base, or 0."""

    number: int
    token: str
    session: str
    node: str = ""
    began_ms: int = 0
    base: int = 0
    folder: SnapshotFolder = SnapshotFolder()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaRecord:
    """The replicas with one name, of a whole channel or of one partition.

    Attributes:
        id: is random, so a replica that is deleted and created again shares nothing with the last.
        next_number: that of the next save.
        snapshots: the list, newest first.
        retired: the evicted snapshots that a lease still needs, newest first.
        pinned: the numbers of the snapshots that nodes are loading, or catching up from. 0 stands
            for the start of the channel. Only the coordinator's memory says which nodes those are.
        folders: those in users' logs that may have objects of it, and that it may clean.
        stored_bytes: what the listed and the retired snapshots take in the service's store.
        is_deleting: it is only left until its holds and objects are gone.
        is_adopting: the snapshots of 0.6.0 are about to be listed, and their heads may exist.
        owner: as in ``core/access/ownership.py``, or "".
    """

    name: str
    partition: int = WHOLE
    id: str
    keep: KeepPolicy = KeepPolicy()
    next_number: int = 1
    snapshots: tuple[ListedSnapshot, ...] = ()
    retired: tuple[ListedSnapshot, ...] = ()
    saving: SaveLease | None = None
    pinned: tuple[int, ...] = ()
    folders: tuple[SnapshotFolder, ...] = ()
    stored_bytes: int = 0
    is_deleting: bool = False
    is_adopting: bool = False
    owner: str = ""


def entry_of(head: SnapshotHead) -> ListedSnapshot:
    """Return what a record says of a snapshot."""
    ticks = [position.tick for position in head.positions if position.seq or position.index]
    state_us = head.saved_ms * 1000 if -1 in ticks else max(ticks, default=0)
    return ListedSnapshot(number=head.number, token=head.token, state_us=state_us)
