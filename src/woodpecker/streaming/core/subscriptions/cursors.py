"""The state of an ordinary subscription, and who may change it.

- [C21] Each attach raises the generation, and a commit with an older one is refused. A
  subscription that is deleted and created again does not reuse a generation.
- [C22] The log must be kept from the ``low`` of ``done`` on, which is the beginning of the oldest
  transaction that was open there. A creation or reset protects the messages first, and then stores
  the position. In a log with an archive, the protection holds back the channel's start instead.
- A commit that passes no entry of any channel is not written to the log. Its record would
  move the end of the log and cause the next such commit, so the log would never be idle.
- The filter never changes. Otherwise the acknowledged ranges would cover undelivered messages.

``core/tables/subscriptions.py`` says where the state is stored.
"""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import replace
from operator import itemgetter

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.subscriptions.acks import Range
from woodpecker.streaming.core.values import ANYTHING, Position, Where


@dataclass(frozen=True, slots=True, kw_only=True)
class CursorRecord:
    """A subscription's stored state.

    ``generation`` is a fencing token. ``nonce`` identifies the attach that began this generation,
    so that its retry is recognized.
    """

    done: Position
    generation: int = 0
    holder: str = ""
    nonce: str = ""
    ranges: tuple[Range, ...] = ()
    where: Where = ANYTHING

    @property
    def low(self) -> int:
        """The seq from which the log must be kept to resume. It may be below ``done`` [C22]."""
        return self.done.low if self.done.low >= 0 else self.done.seq


def attached(
    record: CursorRecord | None,
    *,
    start: Position,
    holder: str,
    nonce: str,
    where: Where,
    deleted_generation: int = 0,
) -> CursorRecord | Refusal:
    """Return the record after an attach, or a refusal. A retry leaves the record unchanged.

    A consumer that gives no filter gets the stored one. Another filter is refused, because the
    acknowledged ranges would cover messages that nobody has seen.

    Args:
        start, where: the position and the filter, if the cursor is new.
        deleted_generation: the highest generation that an earlier cursor of this name may have had.
    """
    generation = max(deleted_generation, 0 if record is None else record.generation) + 1
    if record is None:
        return CursorRecord(
            done=start, generation=generation, holder=holder, nonce=nonce, where=where
        )
    if where not in (ANYTHING, record.where):
        return Refusal(
            kind=ErrorCode.INVALID,
            message=f"this cursor has another filter, {record.where}: give the same one, none, or another name",
        )
    if record.nonce == nonce:
        return record
    return replace(record, generation=generation, holder=holder, nonce=nonce)


def committed(
    record: CursorRecord,
    *,
    generation: int,
    done: Position,
    ranges: tuple[Range, ...] = (),
    reset: bool = False,
    deleted_generation: int = 0,
) -> CursorRecord | Refusal:
    """Return the record after a commit of acknowledgements, or a refusal.

    A late commit changes nothing, so ``done`` never moves back. Only ``reset`` moves it anywhere.
    That begins a new generation, which fences the commits of the old one.
    """
    is_reset_there = not record.nonce and (record.done, record.ranges) == (done, ranges)
    if reset and generation < record.generation and is_reset_there:
        # This is the retry of a reset whose answer was lost.
        return record
    if generation != record.generation:
        return Refusal(
            kind=ErrorCode.FENCED,
            message=f"generation {generation} of this cursor was replaced by {record.generation}, "
            f"held by {record.holder!r}; subscribe again",
        )
    if reset:
        generation = max(generation, deleted_generation) + 1
        return replace(record, done=done, ranges=ranges, generation=generation, nonce="")
    is_late = done < record.done or (done == record.done and _covers(record.ranges, ranges))
    return record if is_late else replace(record, done=done, ranges=ranges)


def is_idle_move(before: CursorRecord, after: CursorRecord, idle_from: int) -> bool:
    """Return whether a commit moves only beyond ``idle_from``, where all channels end."""
    return before.generation == after.generation and before.done.seq >= idle_from


def _covers(ranges: Sequence[Range], others: Sequence[Range]) -> bool:
    """Whether each of ``others`` lies in one of ``ranges``."""
    for first, last in others:
        at = bisect_right(ranges, first, key=itemgetter(0)) - 1
        if at < 0 or last > ranges[at][1]:
            return False
    return True
