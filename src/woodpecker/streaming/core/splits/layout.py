"""The layout: the one record that lists a service's splits, and in which each split is decided.

- [C201] A leader stores its *attempt* here before it writes ``Close``, so any successor sees it.
  The attempt reserves names that are never used again, and replaces any other attempt of its log.
- [C202] The leader continues only if ``Close`` was acknowledged, and once all of its log is safe.
- [C203] Each child is a new log that begins at the parent's next seq, and has its checkpoint before
  the decision.
- [C204] One compare-and-swap replaces the attempt with its splits, if the attempt is still there.
  A leader that has stopped admitting writes never resumes, whatever the outcome. Its proofs of
  ownership fail from before that swap, because a child may serve before the parent is fenced.
- [C205] Every new leader reads the layout after it has fenced the log. It cancels an attempt of its
  log, and cedes what its fold has not ceded yet, before it serves.
- [C206] Only a decided child gets a pchannel record. Its terms and ticks begin above those of the
  parent's ``Close``. Only the children of cancelled attempts are deleted.

Every change below is safe to repeat, as a compare-and-swap with an unknown outcome requires [L6].
"""

from collections.abc import Sequence
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.channels.modes import pin_of
from woodpecker.streaming.core.records import PchannelRecord
from woodpecker.streaming.core.splits.slots import Cession, Holders

# Children are numbered above all pchannels that can hold groups.
FIRST_CHILD = 5000
MOST_SPLITS = 256
KEPT_CANCELLED = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Split:
    """One child, and the point at which it left its parent.

    Attributes:
        seq: the seq after the parent's ``Close``, at which the child's own log begins.
        low: the child never needs its ancestors' logs below this seq.
        tick, term: those of the parent's ``Close``.
        log_id: the id of the child's log, for its pchannel record. A restore does not update it.
        node: the member that should lead the child first, if it can.
    """

    cession: Cession
    seq: int
    low: int
    tick: int
    term: int
    log_id: str
    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """A split that a leader has begun. The random ``token`` lets it recognize its own."""

    parent: str
    token: str
    children: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LayoutRecord:
    """All splits of a service. A store in which none was ever attempted has no such record.

    Attributes:
        splits: oldest first. Of two layouts, the one with more splits is newer.
        attempts: at most one for each log.
        cancelled: the newest attempts that failed, whose children's logs may be deleted.
    """

    splits: tuple[Split, ...] = ()
    attempts: tuple[Attempt, ...] = ()
    cancelled: tuple[Attempt, ...] = ()
    next_child: int = FIRST_CHILD


def log_of(pchannel: str) -> str:
    """Return the name of a pchannel's log."""
    return f"stream.{pchannel}"


def holders_of(layout: LayoutRecord) -> Holders:
    """Return the index that finds the holder of each partition."""
    return Holders(split.cession for split in layout.splits)


def child_record(holders: Holders, split: Split) -> PchannelRecord:
    """Return the first pchannel record of a decided child [C206]."""
    name = split.cession.child
    mode = pin_of(holders.ancestors(name)[-1])
    return PchannelRecord(
        name=name, log=log_of(name), log_id=split.log_id, term=split.term, mode=mode
    )


def splits_of(layout: LayoutRecord, parent: str) -> tuple[Split, ...]:
    """Return the splits of one log, oldest first."""
    return tuple(split for split in layout.splits if split.cession.parent == parent)


def ancestry(layout: LayoutRecord, pchannel: str) -> tuple[Split, ...]:
    """Return the split that created a log, then the one that created its parent, and so on."""
    found = []
    for split in reversed(layout.splits):
        if split.cession.child == pchannel:
            found.append(split)
            pchannel = split.cession.parent
    return tuple(found)


def attempt_of(layout: LayoutRecord, parent: str) -> Attempt | None:
    """Return the undecided attempt to split a log, if there is one."""
    return next((attempt for attempt in layout.attempts if attempt.parent == parent), None)


def begun(layout: LayoutRecord, parent: str, token: str, count: int) -> LayoutRecord:
    """Return the layout with an attempt to give a log ``count`` children [C201].

    It is unchanged if this attempt was cancelled meanwhile, or if there would be more than
    ``MOST_SPLITS`` children. The caller must therefore look for its token in the result.
    """
    if any(other.token == token for other in (*layout.attempts, *layout.cancelled)):
        return layout
    reserved = sum(len(other.children) for other in layout.attempts if other.parent != parent)
    if len(layout.splits) + reserved + count > MOST_SPLITS:
        return layout
    if earlier := attempt_of(layout, parent):
        layout = cancelled(layout, earlier.token)
    end = layout.next_child + count
    children = tuple(f"p{number}" for number in range(layout.next_child, end))
    attempt = Attempt(parent=parent, token=token, children=children)
    return replace(layout, attempts=(*layout.attempts, attempt), next_child=end)


def cancelled(layout: LayoutRecord, token: str) -> LayoutRecord:
    """Return the layout in which an attempt has failed, unless it was decided before [C205]."""
    failed = layout.cancelled + tuple(
        attempt for attempt in layout.attempts if attempt.token == token
    )
    return replace(layout, attempts=_without(layout, token), cancelled=failed[-KEPT_CANCELLED:])


def decided(layout: LayoutRecord, token: str, splits: Sequence[Split]) -> LayoutRecord:
    """Return the layout in which an attempt has succeeded, unless it was cancelled before [C204]."""
    others = _without(layout, token)
    if others == layout.attempts:
        return layout
    return replace(layout, splits=(*layout.splits, *splits), attempts=others)


def _without(layout: LayoutRecord, token: str) -> tuple[Attempt, ...]:
    return tuple(attempt for attempt in layout.attempts if attempt.token != token)
