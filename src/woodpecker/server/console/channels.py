"""Channels and their subscriptions."""

from __future__ import annotations

import shlex
from collections import defaultdict
from dataclasses import asdict

from woodpecker.errors import NotFound, OutOfRange, Unavailable
from woodpecker.kafka.topic_settings import caveats_of
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Counting, Listing, OfPartition
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.messages import place_text
from woodpecker.streaming.client.calls import ask_owner
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.queue_state import QueueState, total_of
from woodpecker.streaming.core.topic_policy import policy_of
from woodpecker.streaming.core.values import Where
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import GetReadPoint, ListChannels, Locate


async def list_channels(backend: Backend, asked: Listing) -> answers.Channels:
    """Channels by name, page by page"""
    seen: list[ChannelInfo] = []
    after, more = asked.after, True
    while more and len(seen) < asked.limit:
        request = ListChannels(prefix=asked.prefix, start_after=after, limit=asked.limit)
        found = await backend.ask(request, "list channels")
        seen += [info for info in found.channels if backend.reception.sees(info.name)]
        after, more = found.channels[-1].name if found.channels else "", found.more
    shown = seen[: asked.limit]
    return answers.Channels(
        channels=[_channel(info) for info in shown], more=more or len(shown) < len(seen)
    )


async def describe_channel(backend: Backend, asked: OfPartition) -> answers.ChannelDetail:
    """One channel: who serves it, and where its next message will be"""
    located = await backend.ask(Locate(names=(asked.name,)), f"find channel {asked.name!r}")
    info = next((info for info in located.channels if info.name == asked.name), None)
    if info is None:
        raise NotFound(f"there is no channel {asked.name!r}")
    async with backend.service() as client:
        channel = (await client.open_channel(asked.name)).partition(asked.partition)
        request = GetReadPoint(pchannel=channel.pchannel, vcid=channel.vcid)
        what = f"read point of channel {asked.name!r}"
        point = await ask_owner(client.environment, channel.pchannel, request, what)
    state = await backend.cluster()
    owner = next((each for each in state.pchannels if each.pchannel == channel.pchannel), None)
    status = None if owner is None else owner.status
    return answers.ChannelDetail(
        channel=_channel(info),
        member="" if owner is None else owner.node,
        tail=place_text(point.position),
        stored_bytes=point.stored_bytes,
        archived_bytes=point.archived_bytes,
        bytes_s=0.0 if status is None else status.bytes_s,
        lag_ms=0 if status is None else status.lag_ms,
        not_enforced=caveats_of(info),
    )


async def list_subscriptions(backend: Backend, asked: Counting) -> answers.Subscriptions:
    """Subscriptions of a channel, with what each has before it"""
    async with backend.service() as client:
        channel = await client.open_channel(asked.name)
        found = await channel.subscriptions()
        count_for_s = asked.count_for_ms / 1000 / max(1, len(found))
        shown = []
        queues = defaultdict[str, list[QueueState]](list)
        for state in found:
            if state.queue is not None:
                queues[state.name].append(state.queue)
            part = channel.partition(state.partition)
            lag, trouble = await _lag(part, state.name, count_for_s)
            shown.append(
                answers.Subscription(
                    name=state.name,
                    partition=state.partition,
                    place=place_text(state.position),
                    holder=state.holder,
                    filter=_filter_text(state.where),
                    lag=lag,
                    trouble=trouble,
                    queue=None if state.queue is None else answers.Queue(**asdict(state.queue)),
                )
            )
    totals = {name: answers.Queue(**asdict(total_of(parts))) for name, parts in queues.items()}
    return answers.Subscriptions(channel=asked.name, subscriptions=shown, queues=totals)


async def _lag(channel: Channel, name: str, count_for_s: float) -> tuple[answers.Lag | None, str]:
    try:
        lag = await channel.lag(name, count_for_s=count_for_s)
    except (NotFound, OutOfRange, Unavailable) as error:
        return None, str(error)
    found = answers.Lag(
        messages=lag.messages,
        size_bytes=lag.bytes,
        age_ms=int(lag.seconds * 1000),
        is_exact=lag.is_exact,
    )
    return found, ""


def _filter_text(where: Where) -> str:
    """As the options of ``woodpecker subscribe``."""
    words = [] if where.type is None else ["--type", where.type]
    if where.key is not None:
        words += ["--key", where.key.decode(errors="replace")]
    for name, value in where.properties:
        words += ["--property", (name + b"=" + value).decode(errors="replace")]
    return shlex.join(words)


def _channel(info: ChannelInfo) -> answers.Channel:
    policy = policy_of(info.attributes)
    return answers.Channel(
        name=info.name,
        id=info.vcid,
        pchannel=info.pchannel,
        partitions=info.partitions,
        retention_age_s=info.retention_age_s,
        attributes=dict(info.attributes),
        compact=policy.compact,
        retention_bytes=policy.retention_bytes,
    )
