"""Producer sessions: may this batch be written, and is it a repeat?

A session is (id, epoch); its batches carry sequences 0, 1, 2, ... A repeat gets the first one's
result, pending or final; a gap, an older epoch and an unknown producer are distinct refusals.
"""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.register import BatchResult, ProducerState


@dataclass(frozen=True, slots=True, kw_only=True)
class Fresh:
    """The batch is the next one: write it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Repeat:
    """The batch was written before, with this result."""

    result: BatchResult


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejected:
    """The batch must not be written; nothing was."""

    reason: str


SequenceVerdict = Fresh | Repeat | Rejected


def admit(
    known: ProducerState | None, *, producer: str, epoch: int, sequence: int
) -> SequenceVerdict:
    """Judge one batch against the session's state, batches in flight included."""
    if known is None:
        return Rejected(reason=f"producer {producer!r} is unknown or was forgotten: open it again")
    if epoch != known.epoch:
        return Rejected(
            reason=f"producer {producer!r} has epoch {known.epoch}, the batch has {epoch}: "
            "a newer session of this producer replaced it"
        )
    if sequence == known.last_sequence + 1:
        return Fresh()
    if sequence > known.last_sequence:
        return Rejected(
            reason=f"producer {producer!r}: sequence {sequence} leaves a gap after "
            f"{known.last_sequence}"
        )
    for result in known.results:
        if result.sequence == sequence:
            return Repeat(result=result)
    return Rejected(
        reason=f"producer {producer!r}: sequence {sequence} is older than the results kept"
    )


def evictable(producers: Sequence[str], *, limit: int) -> Sequence[str]:
    """Return the producers to evict before a new grant, so that at most ``limit`` remain.

    Args:
        producers: their ids, starting with the one that has been idle longest.
    """
    return producers[: max(0, len(producers) + 1 - limit)]
