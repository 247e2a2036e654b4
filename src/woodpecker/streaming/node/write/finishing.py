"""A leader finishes a channel, by the rules of ``core/write/finishing.py``."""

from collections.abc import Callable
from functools import partial

from woodpecker.streaming.core.features import FINISHES
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.core.write import finishing as rules
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.requests import Done
from woodpecker.streaming.requests.finishing import FinishPartition


async def finish_partition(leader: PchannelLeader, request: FinishPartition) -> Done:
    """Finish a channel unless its condition fails. Raises: the same as ``finish``."""
    fold, vcid, since = leader.sequencer.fold, request.vcid, request.unchanged_since
    if since is None:
        await finish(leader, vcid)
    else:
        change = partial(rules.change_since, fold, vcid, leader.history, since, request.origin)
        await finish(leader, vcid, change)
    return Done()


async def finish(
    leader: PchannelLeader, vcid: int, objection: Callable[[], Refusal | None] = lambda: None
) -> None:
    """Finish a channel that has one partition, and return once that is durable.

    Args:
        objection: returns why not. It is asked about an existing channel, even a finished one, and
            nothing is awaited between its answer and the record [C1802].

    Raises: Refused: the objection, INVALID, GONE; MOVED or LATER: ask again.
    """
    await leader.require_level(FINISHES, "finishing a channel")
    leader.check_serving()
    judged = rules.judge_finish(leader.sequencer.fold, vcid)
    if not isinstance(judged, Refusal):
        judged = objection() or judged
    if isinstance(judged, Refusal):
        await leader.settled()
        # A newer leader may know better [C7].
        await leader.prove()
        raise Refused(judged)
    for record in judged:
        leader.write_record(record, vcid=vcid)
        leader.timers.decided()
    await leader.settled()
