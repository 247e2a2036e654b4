"""The rules for one node's copy of one segment: what it accepts, and how and when it responds.

``on_append``, ``on_fence``, ``on_repair`` and ``on_synced`` are pure. They take the copy's state,
and return its new state and what to do. The driver (``logstore/``) writes records to the journal,
and responds no earlier than this module allows.

All copies on a node share one journal, which is synced in order, so syncing a record covers all
earlier ones. Each rule below says what would go wrong without it.

- [L17] A copy *has* a block only once it is synced. A repeat of a block that is only queued is
  answered after the sync. Otherwise a crash could undo an acknowledgement.
- [L18] A block is accepted if it follows the copy's last one by number **and** by digest, in the
  segment's epoch. The previous digest of block 0 is not checked. Without this rule, a copy with a
  hole would count as complete.
- [L19] A request names the incarnation of the node that it is meant for, and any other incarnation
  does not vote. Otherwise an empty disk would honestly vote that there are no blocks.
- [L20] A fence takes effect as soon as it is queued. The response carries the last block queued
  before it, and is sent when both are synced. Fencing an unknown segment creates a fenced copy
  without blocks. Otherwise a crash could lose the fence, or the first block would be accepted
  again.
- [L21] A fenced copy answers the writer only with ``FENCED``, also for queued and repeated blocks.
  Otherwise the old writer would count blocks that a recovery has copied here.
- [L22] A copy is deleted only below the log's **floor**. Every request for it then gets ``GONE``,
  which is no vote and tells the caller to read the manifest. Otherwise the first block of a deleted
  segment would always be accepted.
- An incarnation that had to truncate its journal is *past*. It accepts no blocks from writers, and
  its votes are only lower bounds. The same holds for a single copy that lost a record
  (``is_unsure``).

Between writers and nodes, the last confirmed entry (LAC) is given as a block number, because a
block is acknowledged as a whole.
"""

from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from woodpecker.log.rules.ids import NO_BLOCK


class Tip(Struct, frozen=True, kw_only=True, gc=False):
    """The last block of a copy: its number, the seq after it, its digest (16 bytes)."""

    number: int
    end_seq: int
    digest: bytes


class FenceMark(Struct, frozen=True, kw_only=True, gc=False):
    """The epoch and token of the takeover that fenced this copy, and a reason for display."""

    epoch: int
    token: str
    reason: str = ""


class CopyState(Struct, frozen=True, kw_only=True, gc=False):
    """State of one copy. ``queued`` is its last block in the journal, synced or not."""

    incarnation: str
    epoch: int
    queued: Tip | None = None
    synced: int = NO_BLOCK  # number of the last block that is on the disk
    fence: FenceMark | None = None  # from the moment it is queued
    is_fence_synced: bool = False
    end: int | None = None  # the segment's last block, once a manifest has shown it CLOSED
    lac: int = NO_BLOCK  # as told by the writer: readers see nothing above
    is_unsure: bool = False  # a record of it was lost: its blocks are a lower bound

    @property
    def last(self) -> int:
        """Number of the last block in the journal."""
        return NO_BLOCK if self.queued is None else self.queued.number


class Identity(Struct, frozen=True, kw_only=True, gc=False):
    """A node's name, its incarnation, and past incarnations, whose votes are only lower bounds."""

    node: str
    incarnation: str
    past: frozenset[str] = frozenset()


class Target(Struct, frozen=True, kw_only=True, gc=False):
    """The copy a request is meant for."""

    log_id: str
    segment_id: int
    epoch: int  # of the segment
    incarnation: str  # of the node, as the manifest names it


class BlockIn(Struct, frozen=True, kw_only=True, gc=False):
    """The fields of an arriving block that the rules need."""

    number: int
    end_seq: int
    prev_digest: bytes
    digest: bytes


class CopyVerdict(StrEnum):
    """What is to be done with a request."""

    STORE = "store"  # write it to the journal; answer when it is synced
    WAIT = "wait"  # it is in the journal: answer when it is synced
    FENCED = "fenced"
    GONE = "gone"  # below the floor: no vote, read the manifest
    FOREIGN = "foreign"  # meant for another incarnation of this node: no vote
    RETIRED = "retired"  # this copy accepts no more blocks, because its node has lost records
    GAP = "gap"  # send from the block after ``last`` on
    MISMATCH = "mismatch"  # contradicts what is here: a bug or damage
    NOT_FENCED = "not_fenced"  # repair is for fenced copies only


class Decision(Struct, frozen=True, kw_only=True, gc=False):
    """A verdict, the copy as it is now, and its last block (what a GAP or a vote needs)."""

    verdict: CopyVerdict
    state: CopyState | None
    last: int = NO_BLOCK


def on_append(
    me: Identity, floor: int, state: CopyState | None, target: Target, block: BlockIn
) -> Decision:
    """Handle a block from the writer of the segment's epoch."""
    verdict = refusal(me, floor, state, target)
    if verdict is None and state is not None and state.fence is not None:
        verdict = CopyVerdict.FENCED
    if verdict is None and (target.incarnation in me.past or (state and state.is_unsure)):
        verdict = CopyVerdict.RETIRED
    if verdict is not None:
        return _decide(verdict, state)
    return _take(state or CopyState(incarnation=target.incarnation, epoch=target.epoch), block)


def on_repair(
    me: Identity, floor: int, state: CopyState | None, target: Target, block: BlockIn, end: int
) -> Decision:
    """Handle a block from a recovery that has found the end ``end``. The copy stays fenced.

    A past incarnation accepts it too, because the block is as safe there as anywhere.
    """
    verdict = refusal(me, floor, state, target)
    if verdict is None and (state is None or state.fence is None):
        verdict = CopyVerdict.NOT_FENCED
    if verdict is not None:
        return _decide(verdict, state)
    assert state is not None
    limit = end if state.end is None else min(end, state.end)
    if block.number > limit:
        return _decide(CopyVerdict.MISMATCH, state)
    return _take(state, block)


def on_fence(
    me: Identity, floor: int, state: CopyState | None, target: Target, fence: FenceMark
) -> Decision:
    """Fence the copy. For STORE and WAIT, the driver responds with ``vote`` once ``is_voting``."""
    verdict = refusal(me, floor, state, target)
    if verdict is not None:
        return _decide(verdict, state)
    if state is None:
        state = CopyState(incarnation=target.incarnation, epoch=target.epoch)
    if state.fence is not None:
        return _decide(CopyVerdict.WAIT, state)
    return _decide(CopyVerdict.STORE, replace(state, fence=fence))


def on_synced(state: CopyState, *, block: int = NO_BLOCK, fence: bool = False) -> CopyState:
    """Record that the journal is synced past the given block, or past the fence record."""
    if fence:
        state = replace(state, is_fence_synced=True)
    return state if block <= state.synced else replace(state, synced=block)


def on_end(state: CopyState, end: int) -> CopyState:
    """Record that the manifest shows the segment CLOSED at block ``end``.

    The first report is final.
    """
    return state if state.end is not None else replace(state, end=end)


def on_lac(state: CopyState, lac: int) -> CopyState:
    """Record the writer's LAC, which may be ahead of this copy."""
    return state if lac <= state.lac else replace(state, lac=lac)


def answers_writer(state: CopyState) -> bool:
    """Whether a block of the writer that has just been synced may be acknowledged."""
    return state.fence is None


class Vote(Struct, frozen=True, kw_only=True, gc=False):
    """A fenced copy's last block, which is only a lower bound unless ``is_complete``.

    ``lac`` is the last LAC that the writer sent. It may be past the copy's own blocks.
    """

    tip: Tip | None
    is_complete: bool = True
    lac: int = NO_BLOCK


def is_voting(state: CopyState) -> bool:
    """Whether the fence and all blocks before it are on the disk, so that the vote may be sent."""
    return state.is_fence_synced and state.synced == state.last


def vote(me: Identity, state: CopyState) -> Vote:
    """The answer to a fence."""
    complete = not state.is_unsure and state.incarnation == me.incarnation
    return Vote(tip=state.queued, is_complete=complete, lac=state.lac)


def readable(state: CopyState, limit: int | None) -> int:
    """Return the last readable block: synced, and at most ``limit`` or, without one, the LAC."""
    top = state.lac if limit is None else limit
    return min(top, state.synced)


def new_floor(floor: int, lowest_unsealed: int) -> int:
    """Return the new floor, which never decreases. Segments below it are refused permanently.

    ``lowest_unsealed`` is the first OPEN or CLOSED segment in a linearizable read of the manifest,
    or ``next_segment_id`` if there is none.
    """
    return max(floor, lowest_unsealed)


def refusal(
    me: Identity, floor: int, state: CopyState | None, target: Target
) -> CopyVerdict | None:
    """Return why a writer's or reader's request does not apply to this copy, or None if it does."""
    if target.segment_id < floor:
        return CopyVerdict.GONE
    if target.incarnation != me.incarnation and target.incarnation not in me.past:
        return CopyVerdict.FOREIGN
    if state is not None and (state.epoch, state.incarnation) != (
        target.epoch,
        target.incarnation,
    ):
        return CopyVerdict.MISMATCH
    return None


def _take(state: CopyState, block: BlockIn) -> Decision:
    last, last_number = state.queued, state.last
    if block.number <= last_number:
        assert last is not None
        if block.number == last.number and block.digest != last.digest:
            return _decide(CopyVerdict.MISMATCH, state)
        return _decide(CopyVerdict.WAIT, state)
    if block.number > last_number + 1:
        return _decide(CopyVerdict.GAP, state)
    if last is not None and block.prev_digest != last.digest:
        return _decide(CopyVerdict.MISMATCH, state)
    tip = Tip(number=block.number, end_seq=block.end_seq, digest=block.digest)
    return Decision(verdict=CopyVerdict.STORE, state=replace(state, queued=tip), last=tip.number)


def _decide(verdict: CopyVerdict, state: CopyState | None) -> Decision:
    return Decision(verdict=verdict, state=state, last=NO_BLOCK if state is None else state.last)
