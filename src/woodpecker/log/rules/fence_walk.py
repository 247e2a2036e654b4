"""Kind ``object``: how a new writer ends the segment of an old one, which may still be writing.

A listing gives the contiguous prefix of blocks (sizes tell marks from blocks). The walker creates
an end mark where the prefix ends. If the old writer was faster, its block is included and the walk
continues.

After two losses the walker lists again, which shows how fast the writer is, and puts a mark far
enough ahead that the writer runs into it. From then on it lists after each loss, so it skips all
the blocks that were written meanwhile. The number of requests therefore does not grow with the
writer's window.

[L10] The first mark, whoever wrote it, ends the walk, and the end E is the block before it. Later
blocks were never acknowledged. (Taking a rival's mark for a block would leave a hole in the log.) A
listing only lets the walk skip blocks that follow its position without a gap, so one that is late
or incomplete does no harm.

``step(walk, event) -> (walk, effect)``: exactly one effect is under way at any time.
"""

from enum import StrEnum

from msgspec import Struct, field
from msgspec.structs import replace

AHEAD = 16  # the least distance between the newest listed block and a mark that is put ahead
LOSSES_BEFORE_AHEAD = 2


class Seen(StrEnum):
    """What is stored at a key."""

    BLOCK = "block"
    MARK = "mark"
    NOTHING = "nothing"


class Listed(Struct, frozen=True, kw_only=True, gc=False):
    """A listing: the numbers that hold blocks and those that hold marks, told apart by size."""

    blocks: frozenset[int]
    marks: frozenset[int]


class Created(Struct, frozen=True, kw_only=True, gc=False):
    """Our mark was created at the number asked for."""


class Looked(Struct, frozen=True, kw_only=True, gc=False):
    """What was read at the number asked for (after an unclear create too)."""

    seen: Seen


Event = Listed | Created | Looked


class Mark(Struct, frozen=True, kw_only=True, gc=False):
    """Create our mark at ``number``. Report Created, or else read the key and report Looked."""

    number: int


class Look(Struct, frozen=True, kw_only=True, gc=False):
    """Read what is at ``number``; answer Looked."""

    number: int


class List(Struct, frozen=True, kw_only=True, gc=False):
    """List the keys from ``number`` on; answer Listed."""

    number: int


class Ended(Struct, frozen=True, kw_only=True, gc=False):
    """The segment ends with the blocks [0, count), and has a mark at ``count``."""

    count: int


Effect = Mark | Look | List | Ended


class Walk(Struct, frozen=True, kw_only=True, gc=False):
    """The state of a walk, which begins with a listing from 0.

    Attributes:
        at: blocks [0, at) exist.
        listed_until: the number after the newest block that a listing has shown.
        ahead: the distance from ``at`` to the mark that is being put ahead, or 0.
        least_ahead: is smaller than ``AHEAD`` only in models.
    """

    at: int = 0
    losses: int = 0
    listed_until: int = 0
    ahead: int = 0
    is_ahead_done: bool = False
    least_ahead: int = field(default_factory=lambda: AHEAD)


def step(walk: Walk, event: Event) -> tuple[Walk, Effect]:
    """Advance by one event."""
    match event:
        case Listed():
            return _listed(walk, event)
        case Created():
            return _mark_exists(walk)
        case Looked(seen=seen):
            return _looked(walk, seen)


def _listed(walk: Walk, listed: Listed) -> tuple[Walk, Effect]:
    at = walk.at
    while at in listed.blocks:
        at += 1
    walk = replace(walk, at=at)
    # A listed mark may be stale or merely have a mark's size, so read it before relying on it.
    if at in listed.marks:
        return walk, Look(number=at)
    if walk.is_ahead_done:
        return walk, Mark(number=at)
    until = max(at, max(listed.blocks, default=-1) + 1)
    if walk.losses < LOSSES_BEFORE_AHEAD:
        return replace(walk, listed_until=until), Mark(number=at)
    # Putting a mark takes less time than has passed since the last listing, so the writer should
    # advance less than it has since then.
    ahead = until - at + max(walk.least_ahead, until - walk.listed_until)
    return replace(walk, ahead=ahead), Mark(number=at + ahead)


def _looked(walk: Walk, seen: Seen) -> tuple[Walk, Effect]:
    if seen is Seen.MARK:
        return _mark_exists(walk)
    if seen is Seen.BLOCK:
        return _lost(walk)
    return walk, Mark(number=walk.at + walk.ahead)  # retry a create with an unclear outcome


def proves_loss(*, end_seq: int, later_lac: int) -> bool:
    """Return whether a block beyond a gap shows that the entry at ``end_seq`` was acknowledged.

    A gap alone proves nothing, because blocks are created concurrently. But each block carries the
    last seq that had been acknowledged when it was packed.
    """
    return later_lac >= end_seq


def _mark_exists(walk: Walk) -> tuple[Walk, Effect]:
    if walk.ahead:
        return replace(walk, ahead=0, is_ahead_done=True), List(number=walk.at)
    return walk, Ended(count=walk.at)


def _lost(walk: Walk) -> tuple[Walk, Effect]:
    """Handle a block that is where we wanted to put the mark."""
    if walk.ahead:
        return replace(walk, ahead=walk.ahead * 2), Mark(number=walk.at + walk.ahead * 2)
    walk = replace(walk, at=walk.at + 1, losses=min(walk.losses + 1, LOSSES_BEFORE_AHEAD))
    if walk.losses < LOSSES_BEFORE_AHEAD:
        return walk, Mark(number=walk.at)
    return walk, List(number=walk.at)
