"""Looks up the owners of what a visitor wants to reset, because the command runs as a member.

Each function returns "" unless all parts have one owner. A reset then needs ``manage`` or a grant.
"""

from woodpecker.base.runtime.waves import in_pool
from woodpecker.server.console.backend import Backend
from woodpecker.streaming import requests
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.locating import locate
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.metadata.homes import find_homes
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests.groups import ConfigureShareGroup

PARTITIONS_AT_ONCE = 32
_WHAT = "look up an owner"


async def owner_of_subscription(backend: Backend, channel: requests.Channel, name: str) -> str:
    """Return the owner of a subscription or queue in all partitions of a channel."""
    return _only(await _owners_in(backend, channel, name))


async def owner_of_group(backend: Backend, name: str, queues_in: requests.Channel | None) -> str:
    """Return the owner of a Kafka group, and for a share group of its queues in a topic."""
    env = (await backend.store()).environment
    home = f"p{home_of(name, await find_homes(StreamRecords(env.catalog.store, env.runtime)))}"
    async with backend.service() as client:
        asked = ConfigureShareGroup(pchannel=home, group=name)
        owners = {(await ask_owner(client.environment, home, asked, _WHAT)).owner}
    if queues_in is not None:
        owners |= await _owners_in(backend, queues_in, name)
    return _only(owners)


async def _owners_in(backend: Backend, channel: requests.Channel, name: str) -> set[str]:
    async with backend.service() as client:
        partitions = await locate(client.environment, channel.name)

        async def look(partition: requests.Channel) -> list[str]:
            env, log, vcid = client.environment, partition.pchannel, partition.vcid
            cursors = requests.ListCursors(pchannel=log, vcid=vcid)
            queues = requests.ListQueues(pchannel=log, vcid=vcid, name=name)
            listed = (await ask_owner(env, log, cursors, _WHAT)).cursors
            owners = [state.owner for state in listed if state.cursor == name]
            return owners + [one.owner for one in (await ask_owner(env, log, queues, _WHAT)).queues]

        found = await in_pool(look, partitions, PARTITIONS_AT_ONCE)
    return {owner for owners in found for owner in owners}


def _only(owners: set[str]) -> str:
    return next(iter(owners)) if len(owners) == 1 else ""
