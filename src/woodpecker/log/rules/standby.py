"""The election of a standby writer: when a writer sends heartbeats, and when a standby takes over.

A heartbeat is a write, so a writer sends them only while a standby asks for them. Both change one
record per log by compare-and-swap. The standby asks for a number of heartbeats there. It then
changes the store's *call record*, which is the only record that a client with idle writers polls.

[C250] A standby takes over only the epoch that it has found closed or silent. The CAS that raises
the epoch is refused for every other standby, which then watches the winner from the beginning.

A standby counts silence only after it has asked the writer of that epoch for heartbeats and
changed the call record, in that order. It does both again if the writer may have sent all that were
asked for. Silence is counted in successful reads, so an outage or a pause of the standby itself
adds none.

These rules keep a live writer in place. They protect no entry, because fencing does that whether or
not the writer was really dead.
"""

from dataclasses import replace
from enum import Enum

from woodpecker.base.lazy_dataclasses import dataclass

LISTEN_MS = 4_000  # between a client's reads of the call record
BEAT_MS = 2_500
LOOK_MS = 1_000  # between a standby's reads


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The counts that the rules use. The model explores smaller ones."""

    # Each of these leaves a writer about three seconds more than it should need.
    looks_after_call: int = 7
    looks_after_beat: int = 6
    asked_beats: int = 48
    low_beats: int = 8  # a standby asks for more when only so many are left
    first_beats: int = 4  # a standby that has won sends these unasked, for those that have lost


LIMITS = Limits()


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeats:
    """A log's record of heartbeats. The writer of ``epoch`` has sent ``sent`` of ``asked``."""

    epoch: int
    sent: int = 0
    asked: int = 0
    is_closed: bool = False
    nonce: str = ""  # changes with every write


@dataclass(frozen=True, slots=True, kw_only=True)
class Watch:
    """What a standby has last read, and how many more reads it allows without a new heartbeat."""

    seen: Heartbeats
    looks_left: int


class Step(Enum):
    """What a standby does after a read."""

    WAIT = "wait"
    ASK = "ask"  # store ``ask``
    CALL = "call"  # store ``ask``, change the call record, and continue with ``called``
    TAKE_OVER = "take over"


# --- the writer ---


def is_asked(found: Heartbeats | None, epoch: int) -> bool:
    """Whether the writer of ``epoch`` should send another heartbeat."""
    if found is None or found.epoch != epoch:
        return False
    return not found.is_closed and found.sent < found.asked


def beat(found: Heartbeats | None, epoch: int, limits: Limits = LIMITS) -> Heartbeats | None:
    """Return the record after a heartbeat, or None if the writer should send none."""
    if found is None or found.epoch < epoch:
        return Heartbeats(epoch=epoch, sent=1, asked=limits.first_beats)
    return replace(found, sent=found.sent + 1) if is_asked(found, epoch) else None


def close(found: Heartbeats | None, epoch: int) -> Heartbeats | None:
    """Return the record that says the writer is gone, or None if there is nothing to change."""
    if found is not None and (found.epoch > epoch or (found.epoch == epoch and found.is_closed)):
        return None
    return Heartbeats(epoch=epoch, is_closed=True)


# --- the standby ---


def ask(found: Heartbeats | None, epoch: int, limits: Limits = LIMITS) -> Heartbeats | None:
    """Return the record that asks for more heartbeats, or None if there is nothing to change."""
    if found is None or found.epoch < epoch:
        return Heartbeats(epoch=epoch, asked=limits.asked_beats)
    if found.epoch > epoch or found.is_closed or found.asked - found.sent > limits.low_beats:
        return None
    return replace(found, asked=found.sent + limits.asked_beats)


def called(stored: Heartbeats, epoch: int, limits: Limits = LIMITS) -> Watch | None:
    """Begin to count silence after a call. ``stored`` is the record as ``ask`` left it."""
    return Watch(seen=stored, looks_left=limits.looks_after_call) if stored.epoch == epoch else None


def look(
    watch: Watch | None, epoch: int, found: Heartbeats | None, limits: Limits = LIMITS
) -> tuple[Watch | None, Step]:
    """Decide on a standby's next step, given the manifest's epoch and the record of heartbeats."""
    if found is not None and found.epoch != epoch:
        found = None
    if epoch == 0 or (found is not None and found.is_closed):
        return None, Step.TAKE_OVER
    if found is None or watch is None or watch.seen.epoch != epoch:
        return None, Step.CALL
    if found.sent >= watch.seen.asked:
        return None, Step.CALL
    if found.sent != watch.seen.sent:
        step = Step.WAIT if ask(found, epoch, limits) is None else Step.ASK
        return Watch(seen=found, looks_left=limits.looks_after_beat), step
    if watch.looks_left <= 1:
        return None, Step.TAKE_OVER
    return Watch(seen=found, looks_left=watch.looks_left - 1), Step.WAIT
