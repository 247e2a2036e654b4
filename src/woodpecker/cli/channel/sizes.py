"""``woodpecker channel list --sizes``, which shows each channel's size and message rate."""

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from woodpecker.base.runtime.waves import both, in_pool
from woodpecker.cli.common.output import bytes_text, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin, with_streaming
from woodpecker.errors import NotFound

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests import Channel, ReadPoint

Facts = dict[str, Any]

LOCATED_AT_ONCE = 64
READ_AT_ONCE, READ_FOR_S = 8, 0.5  # for the channels of members that give no counts


def print_sizes(session: Session, listed: Sequence[tuple[Channel, Facts]]) -> None:
    """Print these channels with their sizes, and the facts given for each."""
    found = with_admin(session, partial(_with_sizes, listed))
    if uncounted := [facts for facts in found if facts["offsets"] is None]:
        with_streaming(
            session, lambda client: in_pool(partial(_read, client), uncounted, READ_AT_ONCE)
        )
    found = [facts for facts in found if facts["messages"] is not None]
    if session.is_json:
        print_json(found)
    else:
        print_table(("name", "messages", "messages/s", "stored"), list(map(_row, found)))


async def _with_sizes(listed: Sequence[tuple[Channel, Facts]], admin: AdminClient) -> list[Facts]:
    """Leave out the channels that were deleted meanwhile."""
    from woodpecker.streaming.client.locating import partitions_of
    from woodpecker.streaming.client.read_points import existing_points
    from woodpecker.streaming.client.replicas.descriptions import snapshot_bytes

    env = admin.environment

    async def partitions(info: Channel) -> list[Channel]:
        try:
            return await partitions_of(env, info)
        except NotFound:
            return []

    located = await in_pool(partitions, [info for info, _ in listed], LOCATED_AT_ONCE)
    asked = [partition for some in located for partition in some]
    points, saved = await both(existing_points(env, asked, with_counts=True), snapshot_bytes(env))
    return [
        {**facts, **_sum([points[one.vcid] for one in some]), "snapshot_bytes": saved[info.name]}
        for (info, facts), some in zip(listed, located, strict=True)
        if some and all(one.vcid in points for one in some)
    ]


def _sum(points: Sequence[ReadPoint]) -> Facts:
    from woodpecker.streaming.requests.partitions import RECENT_S

    counts = [point.counts for point in points if point.counts is not None]
    is_counted = len(counts) == len(points)
    stored_bytes = sum(point.stored_bytes for point in points)
    return {
        "messages": sum(one.messages for one in counts) if is_counted else None,
        "bytes": stored_bytes,
        "messages_s": sum(one.recent for one in counts) / RECENT_S,
        "is_exact": False,
        "offsets": sum(one.offsets for one in counts) if is_counted else None,
        "stored_bytes": stored_bytes,
    }


async def _read(client: StreamingClient, facts: Facts) -> None:
    """Count a channel by reading it, because one of its leaders has not been upgraded yet."""
    from woodpecker.streaming.requests.partitions import RECENT_S

    since = datetime.fromtimestamp(client.environment.runtime.now_us() / 1e6 - RECENT_S, UTC)
    try:
        channel = await client.open_channel(facts["name"])
        whole = await channel.count(count_for_s=READ_FOR_S)
        recent = await channel.count(since, count_for_s=READ_FOR_S)
    except NotFound:
        return
    facts.update(messages=whole.messages, bytes=whole.bytes, messages_s=recent.messages / RECENT_S)
    facts["is_exact"] = whole.is_exact and recent.is_exact


def _row(facts: Facts) -> tuple[str, ...]:
    bound = "at least " if facts["offsets"] is None and not facts["is_exact"] else ""
    stored = bytes_text(facts["stored_bytes"] + facts["snapshot_bytes"])
    return facts["name"], f"{bound}{facts['messages']}", f"{bound}{facts['messages_s']:.1f}", stored
