"""``woodpecker channel list --sizes``, which shows each channel's size and message rate."""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from woodpecker.base.runtime.waves import both, in_pool
from woodpecker.cli.common.output import bytes_text, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import NotFound

if TYPE_CHECKING:
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests import Channel, ReadPoint

Facts = dict[str, Any]

LOCATED_AT_ONCE = 64


def print_sizes(session: Session, listed: Sequence[tuple[Channel, Facts]]) -> None:
    """Print these channels with their sizes, and the facts given for each."""
    found = with_admin(session, partial(_with_sizes, listed))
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
    stored_bytes = sum(point.stored_bytes for point in points)
    return {
        "messages": sum(one.messages for one in counts),
        "bytes": stored_bytes,
        "messages_s": sum(one.recent for one in counts) / RECENT_S,
        "is_exact": False,
        "offsets": sum(one.offsets for one in counts),
        "stored_bytes": stored_bytes,
    }


def _row(facts: Facts) -> tuple[str, ...]:
    stored = bytes_text(facts["stored_bytes"] + facts["snapshot_bytes"])
    return facts["name"], str(facts["messages"]), f"{facts['messages_s']:.1f}", stored
