"""Tells the positions of a log from those that a restore or an accepted loss has cut off.

Such a log uses seqs and offsets a second time. The position where it continued is called a fork.

- [C130] The terms after a restore are above those of the original, and of every earlier restore.
- [C131] A position from before a fork is accepted only if the log still has both its term and its
  seq. Kafka's consumers are told that their leader epoch ended at the fork.
- [C802] A position that names its partition is accepted only there, and in a restored copy of that
  partition up to the end that was restored.
- [C805] The restores of older versions noted no originals, so such a copy accepts every position
  that may be of its original.
- [C1143] Only a leader tells a trim from a restore. It goes by the recorded forks, and names the
  cause in a field of its answer. Clients know only that positions of one term share a history.
"""

from collections.abc import Iterable
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.refusals import CUT_OFF, FOREIGN, ErrorCode, Refusal
from woodpecker.streaming.core.values import PartitionId, Position

# Kafka's leader epochs have 31 bits, which is enough for the seconds from 2023 to 2091.
_FIRST_SECOND = 1_672_531_200
LEAST_TERM_JUMP = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Fork:
    """The end of a log at a restore or an accepted loss. The fields are a stored format.

    Attributes:
        seq: the first seq that is used again.
        last_term: the term of the last entry that was kept.
        next_term: no leader after the fork has a lower term.
        offsets: by vcid, the first Kafka offset that is used again.
        is_loss: whether an operator accepted a loss, as opposed to restoring a backup.
        originals: for each vcid of a restored channel, the vcids that the partition had before,
            each with the seq at which its backup ended.
        follows_other: whether the last channel under the restored one's name was not its original.
        unrelated: in a log with several restored channels, the vcids for which that holds.
    """

    seq: int
    last_term: int
    next_term: int
    offsets: dict[int, int]
    is_loss: bool = False
    originals: dict[int, dict[int, int]] = field(default_factory=dict)
    follows_other: bool = False
    unrelated: tuple[int, ...] = ()


def term_after_restore(known: Iterable[int], now_us: int) -> int:
    """Return the term at which a restored store continues, given those in its backup [C130].

    A backup cannot know how often leaders changed after it was made, or whether it was restored
    before. The clock covers both, because leaders change less often than once a second.
    """
    return max(max(known, default=0) + LEAST_TERM_JUMP, now_us // 1_000_000 - _FIRST_SECOND)


def is_cut_off(position: Position, fork: Fork) -> bool:
    """Return whether a position may follow messages that the fork has dropped [C131].

    A term that the log never saw may belong to another restored copy, which can differ anywhere.
    A position without a term is a plain seq, which always refers to the log as it is now.
    """
    if not 0 < position.term < fork.next_term:
        return False
    return position.term > fork.last_term or position > Position(fork.seq)


def foreign(origin: PartitionId, name: str) -> Refusal:
    """Return the refusal for a position that did not come from the partition with this name."""
    return Refusal(kind=ErrorCode.INVALID, message=origin.differs_from(name), reason=FOREIGN)


def of_no_leader(term: int, leader_term: int) -> Refusal:
    """Return the refusal for a term above that of a leader who has just proved ownership [C803]."""
    text = (
        f"that position has term {term}, but this channel's log has only reached term "
        f"{leader_term}, so it belongs to another channel, perhaps a deleted one with the same "
        "name: start at 'earliest', 'latest' or a time"
    )
    return Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, reason=CUT_OFF)


def of_later_copy(term: int, leader_term: int) -> Refusal | None:
    """Return the refusal for a term so far ahead of the leader's that only a restore explains it."""
    if term < leader_term + LEAST_TERM_JUMP:
        return None
    text = (
        "that position belongs to a copy of this store that was restored from a backup: "
        "connect to that copy, or start at 'earliest', 'latest' or a time"
    )
    return Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, reason=CUT_OFF)


@dataclass(frozen=True, slots=True)
class History:
    """All forks of one log, oldest first."""

    forks: tuple[Fork, ...] = ()

    def refusal(self, *positions: Position) -> Refusal | None:
        """Return the refusal for a request with these positions, if one of them is cut off."""
        for fork in self.forks:
            for position in positions:
                if is_cut_off(position, fork):
                    seq = min(position.seq, fork.seq)
                    advice = f"continue at seq {seq}; a subscription must be opened again"
                    return _refusal(position, fork, advice, seq)
        return None

    def refusal_of_end(self, end: Position) -> Refusal | None:
        """Return the refusal for a read that would end at a position that is cut off."""
        for fork in self.forks:
            if is_cut_off(end, fork):
                return _refusal(end, fork, "read again with another end", -1)
        return None

    def refusal_of_origin(self, position: Position, own: PartitionId, name: str) -> Refusal | None:
        """Return the refusal for a position that the partition ``own`` does not have [C802]."""
        origin = position.origin
        if origin is None:
            return None
        if origin.created_tick not in (0, own.created_tick):
            return foreign(origin, name)
        is_own = origin.vcid in (0, own.vcid)
        for fork in self.forks:
            end = fork.originals.get(own.vcid, {}).get(origin.vcid)
            # In another store, a restored partition can get the vcid of its original.
            if end is None or (is_own and not 0 < position.term < fork.next_term):
                continue
            if position <= Position(end):
                return None
            return _refusal(position, fork, "discard what you have read since the backup", -1)
        return None if is_own else foreign(origin, name)

    def may_be_unnoted_original(self, origin: PartitionId, own: PartitionId) -> bool:
        """Return whether a restored partition must take another one for its original [C805]."""
        is_alike = origin.number == own.number and origin.created_tick in (0, own.created_tick)
        return is_alike and not self.originals_of(own.vcid)

    def originals_of(self, vcid: int) -> dict[int, int]:
        """Return the earlier vcids of a restored partition, with the ends that were restored."""
        return {
            old: end for fork in self.forks for old, end in fork.originals.get(vcid, {}).items()
        }

    def restored_end(self, vcid: int) -> int:
        """Return how many offsets a partition has in common with the last one of its name [C773]."""
        restores = (
            fork
            for fork in self.forks
            if vcid in fork.originals and not (fork.follows_other or vcid in fork.unrelated)
        )
        return next((fork.offsets.get(vcid, 0) for fork in restores), 0)

    def end_of_term(self, term: int, vcid: int) -> int | None:
        """Return the offset at which a partition was cut off after ``term``, or None [C131]."""
        ends = (fork.offsets.get(vcid, 0) for fork in self.forks if term < fork.next_term)
        return min(ends, default=None)


def _refusal(position: Position, fork: Fork, advice: str, resume: int) -> Refusal:
    event = "lost its newest entries" if fork.is_loss else "was restored from a backup"
    text = (
        f"position {position.seq}.{position.index} dates from before this channel's log {event}, "
        f"and is not in the part that was kept: {advice}"
    )
    return Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, earliest=resume, reason=CUT_OFF)
