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

from __future__ import annotations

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


class Replica(Struct, frozen=True, kw_only=True, gc=False):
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


class ReplicaVerdict(StrEnum):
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

    verdict: ReplicaVerdict
    replica: Replica | None
    last: int = NO_BLOCK


def on_append(
    me: Identity, floor: int, replica: Replica | None, target: Target, block: BlockIn
) -> Decision:
    """Handle a block from the writer of the segment's epoch."""
    verdict = refusal(me, floor, replica, target)
    if verdict is None and replica is not None and replica.fence is not None:
        verdict = ReplicaVerdict.FENCED
    if verdict is None and (target.incarnation in me.past or (replica and replica.is_unsure)):
        verdict = ReplicaVerdict.RETIRED
    if verdict is not None:
        return _decide(verdict, replica)
    return _take(replica or Replica(incarnation=target.incarnation, epoch=target.epoch), block)


def on_repair(
    me: Identity, floor: int, replica: Replica | None, target: Target, block: BlockIn, end: int
) -> Decision:
    """Handle a block from a recovery that has found the end ``end``. The copy stays fenced.

    A past incarnation accepts it too, because the block is as safe there as anywhere.
    """
    verdict = refusal(me, floor, replica, target)
    if verdict is None and (replica is None or replica.fence is None):
        verdict = ReplicaVerdict.NOT_FENCED
    if verdict is not None:
        return _decide(verdict, replica)
    assert replica is not None
    limit = end if replica.end is None else min(end, replica.end)
    if block.number > limit:
        return _decide(ReplicaVerdict.MISMATCH, replica)
    return _take(replica, block)


def on_fence(
    me: Identity, floor: int, replica: Replica | None, target: Target, fence: FenceMark
) -> Decision:
    """Fence the copy. For STORE and WAIT, the driver responds with ``vote`` once ``is_voting``."""
    verdict = refusal(me, floor, replica, target)
    if verdict is not None:
        return _decide(verdict, replica)
    if replica is None:
        replica = Replica(incarnation=target.incarnation, epoch=target.epoch)
    if replica.fence is not None:
        return _decide(ReplicaVerdict.WAIT, replica)
    return _decide(ReplicaVerdict.STORE, replace(replica, fence=fence))


def on_synced(replica: Replica, *, block: int = NO_BLOCK, fence: bool = False) -> Replica:
    """Record that the journal is synced past the given block, or past the fence record."""
    if fence:
        replica = replace(replica, is_fence_synced=True)
    return replica if block <= replica.synced else replace(replica, synced=block)


def on_end(replica: Replica, end: int) -> Replica:
    """Record that the manifest shows the segment CLOSED at block ``end``.

    The first report is final.
    """
    return replica if replica.end is not None else replace(replica, end=end)


def on_lac(replica: Replica, lac: int) -> Replica:
    """Record the writer's LAC, which may be ahead of this copy."""
    return replica if lac <= replica.lac else replace(replica, lac=lac)


def answers_writer(replica: Replica) -> bool:
    """Whether a block of the writer that has just been synced may be acknowledged."""
    return replica.fence is None


class Vote(Struct, frozen=True, kw_only=True, gc=False):
    """A fenced copy's last block, which is only a lower bound unless ``is_complete``.

    ``lac`` is the last LAC that the writer sent. It may be past the copy's own blocks.
    """

    tip: Tip | None
    is_complete: bool = True
    lac: int = NO_BLOCK


def is_voting(replica: Replica) -> bool:
    """Whether the fence and all blocks before it are on the disk, so that the vote may be sent."""
    return replica.is_fence_synced and replica.synced == replica.last


def vote(me: Identity, replica: Replica) -> Vote:
    """The answer to a fence."""
    complete = not replica.is_unsure and replica.incarnation == me.incarnation
    return Vote(tip=replica.queued, is_complete=complete, lac=replica.lac)


def readable(replica: Replica, limit: int | None) -> int:
    """Return the last readable block: synced, and at most ``limit`` or, without one, the LAC."""
    top = replica.lac if limit is None else limit
    return min(top, replica.synced)


def new_floor(floor: int, lowest_unsealed: int) -> int:
    """Return the new floor, which never decreases. Segments below it are refused permanently.

    ``lowest_unsealed`` is the first OPEN or CLOSED segment in a linearizable read of the manifest,
    or ``next_segment_id`` if there is none.
    """
    return max(floor, lowest_unsealed)


def refusal(
    me: Identity, floor: int, replica: Replica | None, target: Target
) -> ReplicaVerdict | None:
    """Return why a writer's or reader's request does not apply to this copy, or None if it does."""
    if target.segment_id < floor:
        return ReplicaVerdict.GONE
    if target.incarnation != me.incarnation and target.incarnation not in me.past:
        return ReplicaVerdict.FOREIGN
    if replica is not None and (replica.epoch, replica.incarnation) != (
        target.epoch,
        target.incarnation,
    ):
        return ReplicaVerdict.MISMATCH
    return None


def _take(replica: Replica, block: BlockIn) -> Decision:
    last, last_number = replica.queued, replica.last
    if block.number <= last_number:
        assert last is not None
        if block.number == last.number and block.digest != last.digest:
            return _decide(ReplicaVerdict.MISMATCH, replica)
        return _decide(ReplicaVerdict.WAIT, replica)
    if block.number > last_number + 1:
        return _decide(ReplicaVerdict.GAP, replica)
    if last is not None and block.prev_digest != last.digest:
        return _decide(ReplicaVerdict.MISMATCH, replica)
    tip = Tip(number=block.number, end_seq=block.end_seq, digest=block.digest)
    return Decision(
        verdict=ReplicaVerdict.STORE, replica=replace(replica, queued=tip), last=tip.number
    )


def _decide(verdict: ReplicaVerdict, replica: Replica | None) -> Decision:
    return Decision(
        verdict=verdict, replica=replica, last=NO_BLOCK if replica is None else replica.last
    )
