"""The rule by which an invalid message fails alone, although it shared a batch with other calls.

A leader refuses a whole batch, and does not say which message is at fault. The calls without
a key, or with one of another partition, fail if that was the reason.
Otherwise the batch is halved, until the invalid call is alone.
If conditions were the reason, the calls that have such a condition fail.
"""

from collections.abc import Sequence
from itertools import pairwise

from woodpecker.streaming.client.write.conditions import Call
from woodpecker.streaming.client.write.failed_keys import key_of
from woodpecker.streaming.client.write.in_flight import NO_TXN, Draft
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.refusals import CONDITIONAL, FOREIGN, STRAY_KEY, ErrorCode, Refusal
from woodpecker.streaming.message_columns import MISSING_KEY


def divide(
    draft: Draft, firsts: list[int], refusal: Refusal, number: int = 0
) -> list[Sequence[int]] | None:
    """Divide the calls of a refused batch, whose messages begin at the indexes ``firsts``.

    Args:
        number: that of the partition.

    Returns: the indexes of the calls that fail, followed by those of each batch to send instead.
        None means that all calls fail.
    """
    is_shared = len(firsts) > 1 and draft.txn == NO_TXN and not (draft.ephemeral or draft.is_orphan)
    if not is_shared:
        return None
    calls = range(len(firsts))
    if draft.conditions and refusal.reason in (CONDITIONAL, FOREIGN):
        failed = _refused_conditions(draft.conditions, number, refusal)
        return _by_validity([first not in failed for first in firsts])
    if refusal.kind is not ErrorCode.INVALID:
        return None
    if not refusal.reason:
        return [(), calls[: len(calls) // 2], calls[len(calls) // 2 :]]
    keys = [*map(key_of, draft.messages)]
    if refusal.reason == MISSING_KEY:
        fits = [*map(bool, keys)]
    elif refusal.reason == STRAY_KEY:
        fits = [not key or partition_of(key, refusal.actual) == number for key in keys]
    else:
        return None  # the other reasons concern the channel or the leader
    return _by_validity([all(fits[first:end]) for first, end in pairwise([*firsts, len(fits)])])


def _refused_conditions(calls: Sequence[Call], number: int, refusal: Refusal) -> set[int]:
    """Return the index of the first message of each call whose condition was refused."""
    if refusal.reason == CONDITIONAL:
        return {first for first, _, _ in calls}
    origins = [condition.origin(number) for _, _, condition in calls]
    foreign = origins[refusal.actual]
    return {call[0] for call, origin in zip(calls, origins, strict=True) if origin == foreign}


def _by_validity(is_valid: list[bool]) -> list[Sequence[int]] | None:
    if all(is_valid):
        return None
    calls = range(len(is_valid))
    return [
        [call for call in calls if not is_valid[call]],
        [call for call in calls if is_valid[call]],
    ]
