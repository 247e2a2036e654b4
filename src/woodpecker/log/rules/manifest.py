"""The manifest: the one record of a log, as plain frozen values.

A log is the chain of its segments. Old segments spill into immutable pages so that the record stays
small however long the log. ``transitions.py`` is the only place that makes a new manifest from an
old one; ``log/formats/records.py`` turns it into bytes.

[L5] A manifest is never removed. Deletion writes a tombstone, creation replaces it, and cursor keys
contain the log id. Otherwise a paused writer of a deleted log could mistake a new log with the same
name for its own.

Invariants (checked by ``transitions.check``):
- at most one segment is OPEN, and it is the last; the rest are CLOSED or SEALED, and have an end;
- base_seq of a segment = end.seq of its predecessor; the last end = (next_seq, digest);
- segment ids grow and are below next_segment_id; trim_point <= next_seq of the closed part.
"""

from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import ZERO_DIGEST, Kind, State
from woodpecker.log.rules.register import EMPTY_REGISTER, Register

FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class End:
    """The end E of a closed segment: its last block, the seq after it, and the chain digest there."""

    block: int
    seq: int
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FileLocation:
    """The location of a ``file`` segment: the ids of its host, boot and buffer directory."""

    host: str
    boot: str
    buffer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One replica in an ensemble: a node in its incarnation at that time.

    Another incarnation knows nothing of the segment.
    """

    node: str
    incarnation: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ensemble:
    """The nodes that hold a ``quorum`` segment, and how many of them must have a block (A)."""

    members: tuple[Member, ...]
    acks: int


SegmentLocation = FileLocation | Ensemble
"""The location that ``SegmentStore.prepare`` chose. The opening CAS records it permanently."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sealed:
    """The sealed object of a segment: key, size in bytes, XXH3-128 of its bytes."""

    key: str
    size: int
    checksum: str
    is_index: bool = False  # the object has no blocks, which stay in their own objects


@dataclass(frozen=True, slots=True, kw_only=True)
class Segment:
    """One segment. ``end`` is None exactly while OPEN; ``sealed`` is set exactly when SEALED."""

    id: int
    kind: Kind
    state: State
    epoch: int
    token: str  # its writer's token; it labels marks and copies, but decides nothing by itself
    base_seq: int
    prev_digest: str  # the chain digest its first block links to
    storage: int = 0  # the index in Manifest.storages of its blocks and its sealed object
    place: FileLocation | None = None  # kind file only
    ensemble: Ensemble | None = None  # kind quorum only
    end: End | None = None
    sealed: Sealed | None = None
    bytes: int = 0  # of its blocks as stored, without padding; known once closed
    first_timestamp_us: int = 0
    last_timestamp_us: int = 0
    opened_at_ms: int = 0
    closed_at_ms: int = 0

    @property
    def is_indexed(self) -> bool:
        """Whether it was sealed by adding an index, so that its blocks are still the only copy."""
        return self.sealed is not None and self.sealed.is_index

    @property
    def is_rewritten(self) -> bool:
        """Whether it was sealed by copying its blocks into one object."""
        return self.sealed is not None and not self.sealed.is_index

    @property
    def stored_bytes(self) -> int:
        """The size of the sealed object or index, plus that of the blocks while they are needed."""
        block_bytes = 0 if self.is_rewritten else self.bytes
        return block_bytes + (0 if self.sealed is None else self.sealed.size)


def placed(segment: Segment, location: SegmentLocation | None) -> Segment:
    """The segment with the location that was prepared for it."""
    if isinstance(location, Ensemble):
        return replace(segment, ensemble=location)
    return replace(segment, place=location)


@dataclass(frozen=True, slots=True, kw_only=True)
class PageRef:
    """An immutable page object holding older segments (level 0) or older pages (level above 0)."""

    key: str
    level: int
    first_segment: int
    last_segment: int
    base_seq: int
    end_seq: int
    bytes: int
    last_timestamp_us: int
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Anchor:
    """What precedes the first kept segment: where ``verify`` and the fold of the register start."""

    first_segment: int = 0  # segments with a smaller id are gone
    seq: int = 0
    digest: str = ZERO_DIGEST
    register: Register = EMPTY_REGISTER
    register_key: str | None = None  # set when the register lies in an object of its own


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """Who owns the log in a layer above: a number that never falls, and its holder."""

    number: int
    holder: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Grave:
    """A deleted log with this name whose end marks still exist. They are kept for 30 days."""

    log_id: str
    deleted_at_ms: int
    storages: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """A permanent record that an operator accepted losing a segment's entries from ``from_seq`` on."""

    segment: int
    from_seq: int
    reason: str
    at_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Settings of one log; units are in the names, bounds in ``log/rules/options.py``."""

    mode: Kind = Kind.OBJECT
    segment_max_bytes: int = 256 << 20
    segment_max_age_s: int = 3600
    segment_max_blocks: int = 10_000
    queue_max_bytes: int = 64 << 20
    linger_ms: int = 0
    compression: str = "none"
    retention_age_s: int | None = None
    retention_bytes: int | None = None
    timestamps: str = "prefer"
    append_timeout_ms: int = 60_000
    max_producers: int = 1024
    replicas: int = 3  # this and all below: kind quorum only
    placement: str = "multi-az-multi-rg"
    affinity: str = "soft"
    placement_zones: str | None = None  # names joined by commas; None: any
    placement_groups: str | None = None
    max_cost_per_month: int | None = None  # kind object only; setting it needs record format 2
    sealing: str = "auto"  # kind object only; a record without this field means "rewrite"


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """State of one log, or the tombstone of a deleted one (``deleted_at_ms`` set)."""

    format: int = FORMAT
    name: str
    log_id: str  # 32 hex digits, new for each incarnation of the name
    created_at_ms: int
    nonce: str = ""  # changes with every CAS: two records are never the same bytes

    epoch: int = 0  # 0: no writer has opened it yet
    token: str = ""
    claim: Claim | None = None

    options: Options = Options()
    attributes: dict[str, str] = field(default_factory=dict)
    storages: tuple[str, ...] = ("",)  # "" is the store's own; later ones by log.alter(storage=)
    storage: int = 0  # where the next segment goes

    next_segment_id: int = 0
    next_seq: int = 0  # this and the next three are as of the end of the last closed segment
    digest: str = ZERO_DIGEST
    timestamp_us: int = 0
    register: Register = EMPTY_REGISTER
    register_key: str | None = None  # set when the register lies in an object of its own

    anchor: Anchor = Anchor()
    trim_point: int = 0
    trim_pending: int | None = None  # what retention wants to trim to, while it reads the cursors
    trim_token: str = ""  # identifies the run that set trim_pending, which alone may complete it
    ended: bool = False
    has_indexed: bool = False  # a segment has been indexed at some time; this needs record format 3

    deleting: bool = False  # a deletion has taken the log over, and no writer may open it
    deleted_at_ms: int | None = None
    graves: tuple[Grave, ...] = ()
    losses: tuple[Loss, ...] = ()
    # Set while a repair waits for journals, to those that it knew of. This needs record format 4.
    awaited: tuple[Member, ...] | None = None

    pages: tuple[PageRef, ...] = ()
    segments: tuple[Segment, ...] = ()

    @property
    def open_segment(self) -> Segment | None:
        """The OPEN segment, or None."""
        if self.segments and self.segments[-1].state is State.OPEN:
            return self.segments[-1]
        return None

    @property
    def is_tombstone(self) -> bool:
        """Whether the log is deleted. A new log with the same name may replace this record."""
        return self.deleted_at_ms is not None

    @property
    def awaits_journals(self) -> bool:
        """Whether a repair has closed the log until its journals have answered [C582]."""
        return self.awaited is not None and not (self.deleting or self.is_tombstone)

    def owned_by(self, log_id: str, epoch: int, token: str) -> bool:
        """Whether the writer (log_id, epoch, token) still owns the log: all three must match."""
        return not self.is_tombstone and (self.log_id, self.epoch, self.token) == (
            log_id,
            epoch,
            token,
        )
