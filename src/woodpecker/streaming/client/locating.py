"""Finds the partitions of a channel by its name."""

from __future__ import annotations

from woodpecker.core.ids import check_name
from woodpecker.errors import NotFound
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import Locate

FIRST_PARTITION = ":0"


async def locate(env: Environment, name: str) -> list[ChannelInfo]:
    """Return all partitions of a channel, or the one that a name like ``orders:3`` stands for.

    Raises: InvalidRequest, NotFound, Unavailable.
    """
    wanted = [check_name(name, "channel")]
    if name.endswith(FIRST_PARTITION):
        wanted.append(name.removesuffix(FIRST_PARTITION))
    found = await ask_coordinator(env, Locate(names=wanted), f"open channel {name!r}")
    for info in found.channels:
        return await partitions_of(env, info) if info.name == name else [info]
    raise NotFound(f"there is no channel {name!r}; create_channel() makes one")


async def partitions_of(
    env: Environment, first: ChannelInfo, *, cached: bool = False
) -> list[ChannelInfo]:
    """Return all partitions of a channel in order. Raises: NotFound, Unavailable."""
    if first.partitions == 1:
        return [first]
    names = [partition_name(first.name, number) for number in range(1, first.partitions)]
    what = f"open partitions of channel {first.name!r}"
    found = (await ask_coordinator(env, Locate(names=names, cached=cached), what)).channels
    if len(found) < len(names):
        raise NotFound(f"channel {first.name!r} is being deleted")
    by_name = {one.name: one for one in found}
    return [first, *(by_name[one] for one in names)]
