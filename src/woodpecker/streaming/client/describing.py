"""Describes channels by their records and by the counters of their leaders."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Literal

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.deleting import check_no_pattern, require_level
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.locating import partitions_of
from woodpecker.streaming.client.read_points import existing_points
from woodpecker.streaming.core.channels.expiry import expire_after_s
from woodpecker.streaming.core.channels.protection import is_protected
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import ListChannels, ReadPoint

Order = Literal["name", "last_message"]

MOST_DESCRIBED = 10_000
PAGE = 1_024  # four full requests for read points, if one member leads all
AT_ONCE = 64
_EPOCH, _MS = datetime(1970, 1, 1, tzinfo=UTC), timedelta(milliseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class ChannelDescription:
    """A channel as ``describe_channels`` finds it. Its counts cover all its partitions.

    Attributes:
        name: The name of the channel.
        vcid: Its number, as for ``if_vcid``.
        partitions: The number of its partitions.
        attributes: Your own keys and values, as stored with the channel.
        messages: How many messages it keeps. This may be too high, because aborted messages and the
            markers of Kafka's transactions count until they are archived.
        stored_bytes: The size of those messages.
        last_message_at: When it got its last message, even a removed one, or None if it never has.
        expire_after_s: How long it may be idle before it is deleted, or None if there is no limit.
        protected: Whether the service refuses to delete it.
        finished: Whether it takes no more messages.
        settings_withheld: Whether ``attributes``, ``expire_after_s`` and ``protected`` appear as
            unset, for lack of ``describe-configs``.
    """

    name: str
    vcid: int
    partitions: int
    attributes: dict[str, str]
    messages: int
    stored_bytes: int
    last_message_at: datetime | None
    expire_after_s: int | None
    protected: bool
    finished: bool
    settings_withheld: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """What the leaders know of a channel. ``last_message_ms`` is 0 if it never got a message."""

    last_message_ms: int
    is_finished: bool
    stored_bytes: int
    messages: int

    @property
    def known_ms(self) -> int | None:
        """``last_message_ms``, or None if a leader of version 0.7.0 has messages and gives no time."""
        return None if self.stored_bytes and not self.last_message_ms else self.last_message_ms


def activity_in(points: Sequence[ReadPoint]) -> Activity:
    """Sum up the read points of a channel's partitions."""
    return Activity(
        last_message_ms=max(point.last_message_ms for point in points),
        is_finished=all(point.is_finished for point in points),
        stored_bytes=sum(point.stored_bytes for point in points),
        messages=sum(point.counts.messages for point in points if point.counts),
    )


async def activities(
    env: Environment, infos: Sequence[ChannelInfo], *, with_counts: bool = False
) -> dict[int, Activity]:
    """Return each channel's activity by vcid, unless it was deleted. Raises: Unavailable."""
    parts = {info.vcid: [info] for info in infos if info.partitions == 1}

    async def locate(info: ChannelInfo) -> None:
        with suppress(NotFound):
            parts[info.vcid] = await partitions_of(env, info)

    await in_pool(locate, [info for info in infos if info.partitions > 1], AT_ONCE)
    asked = [part for some in parts.values() for part in some]
    points = await existing_points(env, asked, with_counts=with_counts, skips_recent=True)
    return {
        vcid: activity_in([points[part.vcid] for part in some])
        for vcid, some in parts.items()
        if all(part.vcid in points for part in some)
    }


async def known_activities(
    env: Environment, infos: Sequence[ChannelInfo], wait_s: float
) -> dict[int, Activity]:
    """Do the same, but leave out what a log's leader does not tell within ``wait_s`` a page."""
    by_log: dict[str, list[ChannelInfo]] = {}
    for info in infos:
        by_log.setdefault(info.pchannel, []).append(info)
    found: dict[int, Activity] = {}

    async def ask(own: list[ChannelInfo]) -> None:
        with suppress(TimeoutError, Unavailable):
            for at in range(0, len(own), PAGE):
                async with asyncio.timeout(wait_s):
                    found.update(await activities(env, own[at : at + PAGE]))

    await in_pool(ask, list(by_log.values()), AT_ONCE)
    return found


async def describe_channels(
    env: Environment, prefix: str, order: Order, limit: int, after: ChannelDescription | None
) -> list[ChannelDescription]:
    """Do what ``StreamingClient.describe_channels`` describes."""
    if after is not None and not isinstance(after, ChannelDescription):
        raise InvalidRequest(f"after={after!r}: give the last description of the previous page")
    last_ms = (after.last_message_at - _EPOCH) // _MS if after and after.last_message_at else 0
    start = None if after is None else (-last_ms, after.name)
    return [_description(*pair) for pair in await first_channels(env, prefix, order, limit, start)]


async def first_channels(
    env: Environment, prefix: str, order: Order, limit: int, after: tuple[int, str] | None = None
) -> list[tuple[ChannelInfo, Activity]]:
    """Return the first channels in an order, with their counts.

    Args:
        after: the negated time of the last message and the name of the channel to continue after.
    Raises: InvalidRequest, Unavailable.
    """
    if order not in ("name", "last_message"):
        raise InvalidRequest(f"order={order!r}: use 'name' or 'last_message'")
    if type(limit) is not int or not 1 <= limit <= MOST_DESCRIBED:
        raise InvalidRequest(
            f"limit={limit!r}: give a number from 1 to {MOST_DESCRIBED:,}, and get further "
            "channels with after"
        )
    check_no_pattern(prefix)
    # An older leader would seem to say that its channels never had a message.
    await require_level(env, "describing channels")
    if order == "name":
        return await _by_name(env, prefix, limit, after[1] if after else "")
    return await _by_last_message(env, prefix, limit, after)


async def _by_name(
    env: Environment, prefix: str, limit: int, after: str
) -> list[tuple[ChannelInfo, Activity]]:
    found: list[tuple[ChannelInfo, Activity]] = []
    async for page in _pages(env, prefix, after, min(limit, PAGE)):
        known = await activities(env, page, with_counts=True)
        found += [(info, known[info.vcid]) for info in page if info.vcid in known]
        if len(found) >= limit:
            break
    return found[:limit]


async def _by_last_message(
    env: Environment, prefix: str, limit: int, after: tuple[int, str] | None
) -> list[tuple[ChannelInfo, Activity]]:
    """Rank all channels with the prefix, and then count the messages of only the first ones."""
    found: list[tuple[ChannelInfo, Activity]] = []
    while True:
        wanted, ranked = limit - len(found), list[tuple[tuple[int, str], ChannelInfo]]()
        taken = {info.name for info, _ in found}
        async for page in _pages(env, prefix, "", PAGE):
            known = await activities(env, [info for info in page if info.name not in taken])
            for info in (info for info in page if info.vcid in known):
                rank = -known[info.vcid].last_message_ms, info.name
                if after is None or rank > after:
                    ranked.append((rank, info))
            ranked = sorted(ranked, key=lambda pair: pair[0])[:wanted]
        known = await activities(env, [info for _, info in ranked], with_counts=True)
        # The time by which a channel was ranked must stay, because the next page begins there.
        found += [
            (info, replace(known[info.vcid], last_message_ms=-rank[0]))
            for rank, info in ranked
            if info.vcid in known
        ]
        # A short page means the end, so channels that were deleted meanwhile are made up for.
        if len(found) == limit or len(ranked) < wanted:
            return found
        after = ranked[-1][0]


async def _pages(
    env: Environment, prefix: str, after: str, size: int
) -> AsyncIterator[Sequence[ChannelInfo]]:
    while True:
        request = ListChannels(prefix=prefix, start_after=after, limit=size)
        page = await ask_coordinator(env, request, "list channels")
        yield page.channels
        if not (page.more and page.channels):
            return
        after = page.channels[-1].name


def _description(info: ChannelInfo, activity: Activity) -> ChannelDescription:
    last_ms = activity.last_message_ms
    return ChannelDescription(
        name=info.name,
        vcid=info.vcid,
        partitions=info.partitions,
        attributes=dict(info.attributes),
        messages=activity.messages,
        stored_bytes=activity.stored_bytes,
        last_message_at=_EPOCH + last_ms * _MS if last_ms else None,
        expire_after_s=expire_after_s(info.attributes),
        protected=is_protected(info.attributes),
        finished=activity.is_finished,
        settings_withheld=info.settings_withheld,
    )
