"""The commands that change a manifest, as plain values. ``transitions.apply`` carries them out.

A writer's commands carry the owner's identity. Background and administrative commands carry only
the log's id, because they never change the epoch or the OPEN segment, and commute with the
writer's.
"""

from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.manifest import (
    Anchor,
    Claim,
    End,
    Loss,
    Manifest,
    Options,
    PageRef,
    Sealed,
    Segment,
)
from woodpecker.log.rules.register import Register


@dataclass(frozen=True, slots=True, kw_only=True)
class Ownership:
    """Identifies one attempt to open a log. It owns the log while all fields match the manifest."""

    log_id: str
    epoch: int
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateLog:
    """Create the log. Its name must be unused or have a tombstone."""

    name: str
    log_id: str
    now_ms: int
    options: Options
    attributes: dict[str, str]
    storage: str = ""
    claim: Claim | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportLog:
    """Create a log from a complete ``manifest``. Its name must be unused or have a tombstone.

    It is sent twice. The first manifest is empty, with epoch 0 and ``deleting`` set, and reserves
    the name while the objects are written. The second has the full contents.
    """

    log_id: str
    manifest: Manifest


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairLog:
    """Replace the record ``stale``, or its absence, with a manifest that was rebuilt from the data."""

    stale: Manifest | None
    manifest: Manifest


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenWriter:
    """Take the log over with epoch + 1 and ``token``, unless the epoch is past ``seen_epoch``."""

    log_id: str
    seen_epoch: int
    token: str
    claim: Claim | None = None
    to_delete: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenSegment:
    """Open the prepared segment after the last closed one."""

    owner: Ownership
    segment: Segment


@dataclass(frozen=True, slots=True, kw_only=True)
class CloseSegment:
    """Close the OPEN segment at ``end``, or drop it if it has no block; perhaps open ``next`` too."""

    owner: Ownership
    segment_id: int
    end: End | None
    bytes: int
    first_timestamp_us: int
    last_timestamp_us: int
    now_ms: int
    register: Register
    register_key: str | None = None  # the register's object, if it is too big for the record
    ended: bool = False
    next: Segment | None = None
    loss: Loss | None = None
    # The writer and its replicas may both close the segment, and the later one changes nothing [L58].
    may_be_closed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SealSegment:
    """Record the sealed object of the first CLOSED segment. ``end`` identifies its content.

    Attributes:
        then: following segments to seal in the same change. This saves work, because the cost of a
            change grows with the number of segments in the log.
    """

    log_id: str
    segment_id: int
    end: End
    sealed: Sealed
    then: tuple[SealSegment, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SetTrimPending:
    """Publish retention's intention before it reads the cursors; it replaces an older intention.

    The cursors that another run has read may be outdated by now, so that run's trim is refused.
    """

    log_id: str
    before: int
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class TrimLog:
    """Move the trim point to ``before``. ``visible`` is the tail that the caller saw as readable.

    With ``token``, the command is refused unless the pending trim still has this token, and it
    clears the pending trim. Without it, cursors are ignored.
    """

    log_id: str
    before: int
    visible: int
    token: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DropSegments:
    """Forget segments below ``anchor.first_segment``, all of them below the trim point."""

    log_id: str
    anchor: Anchor


@dataclass(frozen=True, slots=True, kw_only=True)
class SpillPage:
    """Replace what the page covers (SEALED segments, or pages of one level) by a reference to it."""

    log_id: str
    page: PageRef


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterLog:
    """Set options and attributes; ``storage`` names where segments go from the next one on."""

    log_id: str
    options: Options
    attributes: dict[str, str]
    storage: str | None = None  # None keeps the current storage


@dataclass(frozen=True, slots=True, kw_only=True)
class BuryLog:
    """Replace the log with a tombstone.

    The deletion must own the log and, unless forced, must have fenced the OPEN segment.
    """

    owner: Ownership
    now_ms: int
    forced: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveGrave:
    """Forget a deleted incarnation whose end marks are gone."""

    log_id: str


Command = (
    CreateLog
    | ImportLog
    | RepairLog
    | OpenWriter
    | OpenSegment
    | CloseSegment
    | SealSegment
    | SetTrimPending
    | TrimLog
    | DropSegments
    | SpillPage
    | AlterLog
    | BuryLog
    | RemoveGrave
)


class RefusalReason(StrEnum):
    """Why a command was not carried out; each maps to one public error in ``metadata/catalog.py``."""

    NOT_FOUND = "not_found"  # no such log, or another incarnation of the name
    EXISTS = "exists"
    FENCED = "fenced"  # another owner
    ENDED = "ended"
    CLAIM = "claim"  # the log has a higher claim, or an equal one by another holder
    STALE = "stale"  # the state has changed, so reread it; there may be nothing left to do
    BROKEN = "broken"  # the state contradicts itself or the command: a bug or damage


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """A refused command: why, and the facts for the message."""

    why: RefusalReason
    detail: str
