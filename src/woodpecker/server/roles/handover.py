"""Hands a member's duties to the others before its Kafka port closes.

A client that loses a connection asks another member for metadata at once. That member needs a
coordinator to respond, and the client's other requests wait behind the response. So the next
coordinator is elected first, while all messages still flow, and the pchannels move after that.
"""

from __future__ import annotations

from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.member import Member

# If all members stop together, no successor comes.
SUCCESSOR_MS = 2_000.0
POLL_MS = 20.0


async def hand_over(member: Member, brokers: BrokerList, env: Environment) -> None:
    """Give up the coordinator's role and all pchannels, if another member can take them."""
    assert member.node is not None
    if not await brokers.has_other_members():
        return
    member.node.refuse_assignments()
    if member.coordinator is not None:
        term = member.coordinator.leadership
        await member.coordinator.stop()
        until_ms = env.runtime.monotonic_ms() + SUCCESSOR_MS
        while (
            term is not None
            and env.routing.map.version.epoch <= term.epoch
            and env.runtime.monotonic_ms() < until_ms
        ):
            await env.runtime.sleep_ms(POLL_MS)
    # Batches in flight are still acknowledged, so producers need not send them twice.
    await member.node.release_all()
