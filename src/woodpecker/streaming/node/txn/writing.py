"""The checks before and after a transaction's records are written. Every error is a ``Refused``."""

from __future__ import annotations

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.features import KAFKA_TRANSACTIONS
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.txn.coordinator import NEEDS_UPGRADE
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.refusals import refusal_from


async def check_level(leader: PchannelLeader) -> None:
    """Raise Refused unless the log may hold the records of transactions [C49]."""
    try:
        if not await leader.has_level(KAFKA_TRANSACTIONS):
            raise Refused(Refusal(kind=ErrorCode.LATER, message=NEEDS_UPGRADE))
    except WoodpeckerError as error:
        raise Refused(refusal_from(error)) from error


async def prove(leader: PchannelLeader) -> None:
    """Wait until what the fold says now is durable, and prove ownership [C7]. Raises: Refused."""
    await leader.settled()
    await leader.prove()
