"""The checks before and after a transaction's records are written. Every error is a ``Refused``."""

from collections.abc import Iterable

from woodpecker.observability.names import Counter
from woodpecker.streaming.core.txn.participant import spans_logs
from woodpecker.streaming.node.leader import PchannelLeader


def hurry(leader: PchannelLeader) -> None:
    """Send what a transaction across logs has just written at once, if the log allows it."""
    if leader.sequencer.may_hurry():
        leader.sequencer.hurry()
        leader.counts.add(Counter.KAFKA_TXN_HURRIED)


def hurry_if_spanning(leader: PchannelLeader, transactional_ids: Iterable[str]) -> None:
    """Do the same if one of these ids has an open transaction that spans logs."""
    # This is asked first, because the other question can visit all participants.
    if leader.sequencer.may_hurry() and any(
        spans_logs(leader.sequencer.fold, leader.name, name) for name in transactional_ids
    ):
        hurry(leader)


async def prove(leader: PchannelLeader) -> None:
    """Wait until what the fold says now is durable, and prove ownership [C7]. Raises: Refused."""
    await leader.settled()
    await leader.prove()
