"""Hands a member's duties to the others before its Kafka port closes.

A client that loses a connection asks another member for metadata at once. That member needs a
coordinator to respond, and the client's other requests wait behind the response. So the next
coordinator is elected first, while all messages still flow, and it then moves the pchannels.
"""

from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.member import Member

# If all members stop together, no successor comes.
SUCCESSOR_MS = 2_000.0
POLL_MS = 20.0


async def hand_over(member: Member, brokers: BrokerList, env: Environment) -> bool:
    """Give up the coordinator's role and all pchannels. Return False if there is no other member."""
    node, coordinator = member.node, member.coordinator
    assert node is not None
    term = None if coordinator is None else coordinator.leadership
    # Only a coordinator knows the members, so one that leads has to ask before it resigns.
    if term is not None and not await brokers.has_other_members():
        return False
    node.refuse_assignments()
    if coordinator is not None:
        coordinator.resign()
    if term is None and not await brokers.has_other_members():
        return False

    def is_needed() -> bool:
        lacks_successor = term is not None and env.routing.map.version.epoch <= term.epoch
        return lacks_successor or any(owner.serving for owner in node.owners.values())

    until_ms = env.runtime.monotonic_ms() + SUCCESSOR_MS
    while is_needed() and env.runtime.monotonic_ms() < until_ms:
        await env.runtime.sleep_ms(POLL_MS)
    # Batches in flight are still acknowledged, so producers need not send them twice.
    await node.release_all()
    return True
