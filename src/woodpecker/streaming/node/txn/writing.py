"""The checks before and after a transaction's records are written. Every error is a ``Refused``."""

from __future__ import annotations

from woodpecker.streaming.core.features import KAFKA_TRANSACTIONS
from woodpecker.streaming.node.leader import PchannelLeader


async def check_level(leader: PchannelLeader) -> None:
    """Raise Refused unless the log may hold the records of transactions [C49]."""
    await leader.require_level(KAFKA_TRANSACTIONS, "a Kafka transaction")


async def prove(leader: PchannelLeader) -> None:
    """Wait until what the fold says now is durable, and prove ownership [C7]. Raises: Refused."""
    await leader.settled()
    await leader.prove()
