"""The rules for ending another writer's ``quorum`` segment: when its end E is decided and safe.

- [L25] Every query to a replica fences it. E is the highest block in the votes, once the replicas
  with complete votes form a fence cover (N - A + 1), or once all N have voted, counting lower
  bounds. Fewer votes decide nothing. docs/reference/protocol.md has the proof.
- The maximum is right because a confirmed block is on A disks, so at least one replica of any cover
  has it. An unconfirmed block may be kept too, since nobody was promised that it is absent.
- [L26] The end is never below a LAC that any replica was told. If the voters hold less, disks have
  lost more than the protocol tolerates, or lied about a sync. Then all N must vote. If the block is
  still missing, that is damage, which only an operator may accept. Otherwise acknowledged blocks
  would vanish silently.
- [L27] Before the closing CAS, at least A replicas or the sealed object hold everything up to E.
  This matters because a block that only one replica had is part of the log from then on. If too few
  other replicas can accept the blocks, one that has them all writes the sealed object.
- Votes are valid for one attempt only. If the holder of E becomes unreachable, recovery restarts
  with any cover and may reach a different E. Only the CAS makes E final.
"""

from collections.abc import Mapping

from msgspec import Struct

from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.quorum import fence_cover
from woodpecker.log.rules.segment_copy import Tip, Vote


class Undecided(Struct, frozen=True, kw_only=True, gc=False):
    """There are too few votes. ``missing`` has the indexes of the replicas that have not voted."""

    missing: tuple[int, ...]


class Decided(Struct, frozen=True, kw_only=True, gc=False):
    """The end E: the last block, or None for an empty segment, and the replicas that hold it."""

    tip: Tip | None
    holders: tuple[int, ...]

    @property
    def number(self) -> int:
        """Number of the last block; NO_BLOCK for none."""
        return NO_BLOCK if self.tip is None else self.tip.number


class Contradiction(Exception):
    """The votes are inconsistent, because of a bug or more damage than the protocol tolerates."""


def decide(members: int, acks: int, votes: Mapping[int, Vote]) -> Decided | Undecided:
    """Decide the end from the votes so far, which are keyed by the replica's index.

    Raises: Contradiction.
    """
    full = sum(vote.is_complete for vote in votes.values())
    tips = [vote.tip for vote in votes.values() if vote.tip is not None]
    end = max(tips, key=lambda tip: tip.number, default=None)
    confirmed = max((vote.lac for vote in votes.values()), default=NO_BLOCK)
    is_short = confirmed > (NO_BLOCK if end is None else end.number)
    if len(votes) < members and (is_short or full < fence_cover(members, acks)):
        return Undecided(missing=tuple(i for i in range(members) if i not in votes))
    if is_short:
        raise Contradiction(f"block {confirmed} was acknowledged, and no replica has it any more")
    if end is None:
        return Decided(tip=None, holders=tuple(votes))
    if any(tip.number == end.number and tip != end for tip in tips):
        raise Contradiction(f"members hold different blocks of number {end.number}")
    holders = tuple(index for index, vote in votes.items() if vote.tip == end)
    return Decided(tip=end, holders=holders)


def to_repair(acks: int, decided: Decided, votes: Mapping[int, Vote]) -> tuple[int, ...]:
    """Return the replicas to repair up to E, fullest first, with spares in case one fails.

    Empty when enough hold it already, or there is nothing to hold.
    """
    if decided.tip is None or len(decided.holders) >= acks:
        return ()
    short = [index for index in votes if index not in decided.holders]

    def last(index: int) -> int:
        tip = votes[index].tip
        return NO_BLOCK if tip is None else tip.number

    return tuple(sorted(short, key=lambda index: (-last(index), index)))


def is_safe(acks: int, decided: Decided, repaired: int) -> bool:
    """Whether enough replicas hold everything up to E, counting ``repaired`` additional ones."""
    return decided.tip is None or len(decided.holders) + repaired >= acks
