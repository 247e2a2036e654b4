"""When a leader may trim its log and delete objects of the archive, and what it must do first.

``safe`` is the seq below which the leader's own log survives the loss of a buffer disk [L34].

- [C58] The leader trims the log behind the archive, or deletes an object, only if the record that
  allows it is safe. Otherwise a lost buffer would take that record away, and with it the only
  reference to older messages.
- [C59] The newest checkpoint at or below ``safe`` is kept, and trims stop at it.
  The two newest checkpoints usually lie beyond the end of a log that has lost its buffer.
- [C60] A leader deletes only objects that it or an earlier leader wrote. It cannot know whether a
  later leader has added an object to the fold.
"""

from collections.abc import Iterable, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.space import Layout
from woodpecker.streaming.core.archive.retention import trim_point
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord


def safe_checkpoint(refs: Iterable[CheckpointRef], safe: int) -> CheckpointRef | None:
    """Return the newest checkpoint that would still lie within the log after a lost buffer."""
    return max((ref for ref in refs if ref.seq <= safe), key=_seq_of, default=None)


def reserve_checkpoints(
    newest: Sequence[CheckpointRef], others: Sequence[CheckpointRef], safe: int
) -> tuple[CheckpointRef, ...]:
    """Choose which of ``others`` to keep in addition to the two newest checkpoints [C59].

    These are the safe checkpoint and the one that will become safe next. Without the latter, a busy
    log would drop every checkpoint before its segment is sealed.
    """
    refs = (*newest, *others)
    upcoming = min((ref for ref in refs if ref.seq > safe), key=_seq_of, default=None)
    wanted = (upcoming, safe_checkpoint(refs, safe))
    return tuple(ref for ref in wanted if ref is not None and ref not in newest)


def safe_low(record: CheckpointsRecord, safe: int) -> int:
    """Return the seq from which the log is needed to open it after a lost buffer [C59]."""
    base = safe_checkpoint(record.refs, safe)
    return 0 if base is None else base.low


def archive_trim_point(record: CheckpointsRecord, safe: int) -> int:
    """Return the seq below which a log with an archive may be trimmed [C23] [C58] [C59]."""
    base = safe_checkpoint(record.refs, safe)
    if base is None:
        return 0
    return trim_point(record, cursor_lows=(), retention_low=min(base.low, base.copied))


def keeps_old_reserve(record: CheckpointsRecord, end: int, trimmed_to: int) -> bool:
    """Whether only a new checkpoint would drop one from before ``end``, which the trim has passed."""
    return trimmed_to >= end and any(ref.seq < end for ref in record.reserve)


def may_delete(unnamed_at: int, safe: int) -> bool:
    """Whether an object may go that the fold of everything below ``unnamed_at`` omits [C58]."""
    return unnamed_at <= safe


def may_sweep(object_tick: int, leader_tick: int) -> bool:
    """Whether a leader may judge an object, given the ticks at which the two leaders began [C60]."""
    return object_tick <= leader_tick


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiting:
    """What a leader would like to free.

    Attributes:
        unneeded: nobody needs the log below this seq.
        news_end: from this seq on, the log holds only empty records that were written to free
            space. They are no reason to write more, so an idle log falls silent.
        unnamed_at: the seq that must be safe before the oldest dead object may go, or before the
            next report of the log's needs [C214], or 0.
        dead_bytes: how much that would free.
        trim_limit: a log that was split from this one needs it from this seq on [C215].
    """

    unneeded: int
    news_end: int
    unnamed_at: int = 0
    dead_bytes: int = 0
    trim_limit: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The next steps towards freeing space. None of them is needed if all fields are empty.

    Attributes:
        trim_to: trim the log to this seq now, or 0 if that would free nothing.
        free_to: the end of the last closed segment that could go, or 0.
        needs_checkpoint: the checkpoints are too old for a trim to ``free_to``.
        needs_roll: something cannot be freed while the open segment stays open.
        waiting_bytes: approximately how much would be freed in the end.
    """

    trim_to: int = 0
    free_to: int = 0
    needs_checkpoint: bool = False
    needs_roll: bool = False
    waiting_bytes: int = 0


def plan(
    log: Layout,
    record: CheckpointsRecord,
    waiting: Waiting,
    *,
    is_archived: bool,
) -> Plan:
    """Decide what to do next. A log without an archive is trimmed by ``core/archive/retention.py``."""
    unneeded, point = waiting.unneeded, archive_trim_point(record, log.safe) if is_archived else 0
    if waiting.trim_limit is not None:
        unneeded, point = min(unneeded, waiting.trim_limit), min(point, waiting.trim_limit)
    spent = [extent for extent in log.closed if extent.end_seq <= unneeded]
    free_to = max(
        (extent.end_seq for extent in spent if extent.base_seq < waiting.news_end), default=0
    )
    # The segments of a page are dropped one by one, so any progress may free some.
    frees = point > log.trim_point and any(
        extent.is_page or extent.end_seq <= point for extent in log.closed
    )
    needs_checkpoint = trim_point(record, cursor_lows=(), retention_low=free_to) < free_to
    must_be_safe = waiting.unnamed_at
    if free_to > (point if is_archived else safe_low(record, log.safe)):
        allowing = [
            ref.seq
            for ref in record.refs
            if ref.low >= free_to and (ref.copied >= free_to or not is_archived)
        ]
        needs_checkpoint = needs_checkpoint or not allowing
        must_be_safe = max(must_be_safe, min(allowing, default=0))
    spent_entries = min(unneeded, waiting.news_end, log.tail) - log.open_from
    spent_bytes = sum(extent.size_bytes for extent in spent)
    if spent_entries > 0:
        spent_bytes += log.open_bytes * spent_entries // (log.tail - log.open_from)
    return Plan(
        trim_to=point if frees else 0,
        free_to=free_to,
        needs_checkpoint=needs_checkpoint,
        needs_roll=spent_entries > 0 or must_be_safe > max(log.safe, log.open_from),
        waiting_bytes=spent_bytes + waiting.dead_bytes,
    )


def is_roll_due(
    waiting_bytes: int, waited_ms: float, *, roll_bytes: int, patience_ms: float
) -> bool:
    """Whether to close a segment that has been in the way for ``waited_ms``.

    A segment that was only just noticed is left alone, because a busy log soon closes it anyway.
    """
    return waited_ms >= patience_ms or (waited_ms > 0 and waiting_bytes >= roll_bytes)


def _seq_of(ref: CheckpointRef) -> int:
    return ref.seq
