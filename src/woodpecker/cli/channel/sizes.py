"""``woodpecker channel list --sizes``, which shows each channel's size and message rate."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from woodpecker.base.runtime.waves import in_pool, in_waves
from woodpecker.cli.common.output import bytes_text, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin, with_streaming
from woodpecker.errors import NotFound, WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.streaming.client.channel import Channel as OpenChannel
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests import Channel, ReadPoint

COUNT_FOR_S = 0.5  # each of two counts of a channel
PARTITIONS_AT_ONCE = 256
# Counts have a time limit, so few large channels are counted together, but many small ones.
LARGE_AT_ONCE, SMALL_BYTES = 8, 16 << 10
RATE_OVER_S = 60

OFFSETS_AT_ONCE = 16
# Only the first message is needed, so the server should not read far ahead.
CREDIT_BYTES = 64 << 10


async def read_points(
    admin: AdminClient, info: Channel, what: str
) -> tuple[list[Channel], list[ReadPoint]]:
    """Return the partitions of a channel and the read point of each."""
    from woodpecker.streaming.core.records import partition_name
    from woodpecker.streaming.requests import GetReadPoint, Locate

    parts = [info]
    if info.partitions > 1:
        names = [partition_name(info.name, number) for number in range(1, info.partitions)]
        parts += (await admin.ask(Locate(names=names), what)).channels
    points = [GetReadPoint(pchannel=partition.pchannel, vcid=partition.vcid) for partition in parts]
    asked = (admin.ask_owner(point.pchannel, point, what) for point in points)
    return parts, await asyncio.gather(*asked)


def print_sizes(session: Session, listed: Sequence[tuple[Channel, dict[str, Any]]]) -> None:
    """Count the messages of these channels, and print them with the facts given for each."""

    async def measure(admin: AdminClient) -> list[dict[str, Any] | None]:
        from woodpecker.streaming.client.replicas.descriptions import snapshot_bytes

        saved = await snapshot_bytes(admin.environment)
        return await in_waves(
            lambda pair: _with_stored_bytes(admin, *pair, saved[pair[0].name]),
            listed,
            PARTITIONS_AT_ONCE,
            lambda pair: pair[0].partitions,
        )

    channels = [facts for facts in with_admin(session, measure) if facts is not None]

    async def work(client: StreamingClient) -> list[dict[str, Any]]:
        # The service refuses to tell users where its partitions end, and would audit each refusal.
        is_user = bool(session.access.key or session.access.token or session.access.token_file)
        count = partial(_counted, client, by_offsets=not is_user)
        found = await in_waves(count, channels, PARTITIONS_AT_ONCE, _weight)
        return [facts for facts in found if facts is not None]

    found = with_streaming(session, work)
    if session.is_json:
        print_json(found)
        return
    head = ("name", "messages", "size", "messages/s", "stored")
    print_table(head, [_row(facts) for facts in found])


def _weight(facts: dict[str, Any]) -> int:
    """Return how many small partitions take as long to count as this channel."""
    weight: int = facts["partitions"] + facts["stored_bytes"] // SMALL_BYTES
    return min(weight, PARTITIONS_AT_ONCE // LARGE_AT_ONCE)


async def _with_stored_bytes(
    admin: AdminClient, info: Channel, facts: dict[str, Any], snapshot_bytes: int
) -> dict[str, Any] | None:
    """Add the size that the channel takes in the store, or return None if it was deleted."""
    try:
        _, points = await read_points(admin, info, f"size of channel {info.name!r}")
    except NotFound:
        return None
    stored_bytes = sum(point.stored_bytes for point in points)
    return {**facts, "stored_bytes": stored_bytes, "snapshot_bytes": snapshot_bytes}


async def _counted(
    client: StreamingClient, facts: dict[str, Any], *, by_offsets: bool
) -> dict[str, Any] | None:
    """None: it was deleted meanwhile."""
    now_s = client.environment.runtime.now_us() / 1e6
    newest_from = datetime.fromtimestamp(now_s - RATE_OVER_S, UTC)
    try:
        channel = await client.open_channel(facts["name"])
        whole = await channel.count(count_for_s=COUNT_FOR_S)
        newest = await channel.count(newest_from, count_for_s=COUNT_FOR_S)
    except NotFound:
        return None
    is_exact, offsets, recent = whole.is_exact and newest.is_exact, None, newest.messages
    # A small channel runs out of time only if reading is slow, and offsets need reading too.
    is_large = not is_exact and facts["stored_bytes"] > SMALL_BYTES
    if by_offsets and is_large and (found := await _count_offsets(client, channel, newest_from)):
        offsets, recent = found
    return {
        **facts,
        "messages": whole.messages,
        "bytes": whole.bytes,
        "messages_s": recent / RATE_OVER_S,
        "is_exact": is_exact,
        "offsets": offsets,
    }


def _row(facts: dict[str, Any]) -> tuple[str, ...]:
    from woodpecker.streaming.core.channels.topic_policy import policy_of

    rate = f"{facts['messages_s']:.1f}"
    stored = bytes_text(facts["stored_bytes"] + facts["snapshot_bytes"])
    if facts["offsets"] is not None:
        bound = "at most " if policy_of(tuple(facts["attributes"].items())).compact else ""
        return facts["name"], f"{bound}{facts['offsets']}", "", rate, stored
    bound = "" if facts["is_exact"] else "at least "
    size = bytes_text(facts["bytes"])
    return facts["name"], f"{bound}{facts['messages']}", bound + size, bound + rate, stored


async def _count_offsets(
    client: StreamingClient, channel: OpenChannel, since: datetime
) -> tuple[int, int] | None:
    """Return how many offsets a channel keeps, and how many of them it got since a time.

    Unlike a count of its messages, this takes no longer for a large channel.
    Returns None if the service does not tell this client, or some messages have no offsets.
    """
    parts = [channel.partition(number) for number in range(channel.partitions)]
    try:
        starts = await in_pool(
            lambda partition: _first(partition, "earliest"), parts, OFFSETS_AT_ONCE
        )
        recent = await in_pool(lambda partition: _first(partition, since), parts, OFFSETS_AT_ONCE)
        # The ends are read last, so that none lies before a start.
        ends = await _ends(client, parts)
    except (WoodpeckerError, LookupError):
        return None

    def up_to_ends(firsts: list[int | None]) -> int:
        return sum(
            end - first for first, end in zip(firsts, ends, strict=True) if first is not None
        )

    return up_to_ends(starts), up_to_ends(recent)


async def _first(part: OpenChannel, start: datetime | Literal["earliest"]) -> int | None:
    """Return the offset of the first message from ``start`` on, or None if there is no message."""
    async with part.consume(start, end="tail", credit_bytes=CREDIT_BYTES) as messages:
        async for message in messages:
            if message.offset is None:
                raise LookupError(f"the messages of {part.name!r} have no offsets")
            return message.offset
    return None


async def _ends(client: StreamingClient, parts: list[OpenChannel]) -> list[int]:
    """Return the offset of each partition's next message. Raises: KeyError: a log has none."""
    from woodpecker.streaming.client.connection.calls import ask_owner
    from woodpecker.streaming.requests.groups import ListEnds

    ends: dict[int, int] = {}
    for part in sorted(parts, key=lambda partition: partition.vcid):
        # One answer usually covers all partitions in that log.
        if part.vcid not in ends:
            request = ListEnds(pchannel=part.pchannel, after=part.vcid - 1)
            page = await ask_owner(client.environment, part.pchannel, request, "count messages")
            ends.update(zip(page.vcids, page.ends, strict=True))
    return [ends[part.vcid] for part in parts]
