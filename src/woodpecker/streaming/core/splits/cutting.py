"""When a log may be split, and the state with which its child begins."""

from woodpecker.streaming.core.archive.rules import is_archived, needed_from
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.steps import Steps, at_once


def split_refusal(fold: Fold) -> Refusal | None:
    """Return why a log cannot be split now, or None if it can [C201]."""
    if not is_archived(fold):
        text = "a log with fewer than two partitions cannot be split; move it instead"
        return Refusal(kind=ErrorCode.INVALID, message=text)
    if not fold.subscriptions.is_valid:
        text = "the log is still migrating its subscriptions after an upgrade; try again later"
        return Refusal(kind=ErrorCode.LATER, message=text)
    if min(fold.low, needed_from(fold)) < fold.counted_from:
        text = "the log has not yet archived its messages from before an upgrade; try again later"
        return Refusal(kind=ErrorCode.LATER, message=text)
    return None


def child_fold(fold: Fold, cession: Cession) -> Fold:
    """Return a child's first fold, given the parent's after its ``Close`` [C203].

    The parent's fold is not changed, so the cessions of one attempt must not share a slot.
    """
    return at_once(cutting_child(fold, cession))


def cutting_child(fold: Fold, cession: Cession) -> Steps[Fold]:
    """Do the work of ``child_fold`` in steps."""
    child = fold.copy()
    yield from child.retaining(cession.covers)
    child.parent, child.ceded = cession.parent, ()
    yield from child.archive_objects.inheriting_from(cession.parent)
    child.open.ignored = 0
    # The child's log never had cursors that would have to be deleted.
    child.subscriptions.subscriptions_from = 0
    return child
