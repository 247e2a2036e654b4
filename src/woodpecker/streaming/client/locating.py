"""Finds the partitions of a channel by its name."""

from collections.abc import Sequence
from dataclasses import replace

from woodpecker.errors import NotFound
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.records import partition_name, topic_if_first
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import Locate


def locating(name: str) -> Locate:
    """Return the request for the channels that ``name`` may stand for, the preferred one first."""
    return Locate(names=(name, topic) if (topic := topic_if_first(name)) else (name,))


def described(name: str, found: Sequence[ChannelInfo]) -> ChannelInfo | None:
    """Pick from the reply to ``locating``, and describe ``orders:0`` like any other partition."""
    for info in found:
        if info.name == name:
            return info
        if not info.topic:
            return replace(info, name=name, topic=info.name, partitions=1)
    return None


async def locate(env: Environment, name: str) -> list[ChannelInfo]:
    """Return all partitions of a channel, or the one that a name like ``orders:3`` stands for.

    Raises: InvalidRequest, NotFound, Unavailable.
    """
    request = locating(check_name(name, "channel"))
    found = await ask_coordinator(env, request, f"open channel {name!r}")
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
    by_name = {channel.name: channel for channel in found}
    return [first, *(by_name[name] for name in names)]
