"""``woodpecker channel list --sizes``, which shows each channel's size and message rate."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from woodpecker.cli.common.output import bytes_text, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.errors import NotFound

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient

COUNT_FOR_S = 0.5  # each of two counts of a channel
AT_ONCE = 8
RATE_OVER_S = 60


def print_sizes(session: Session, channels: Sequence[dict[str, Any]]) -> None:
    """Count the messages of these channels, and print them with what is known."""

    async def work(client: StreamingClient) -> list[dict[str, Any]]:
        found = []
        for first in range(0, len(channels), AT_ONCE):
            some = channels[first : first + AT_ONCE]
            found += await asyncio.gather(*(_counted(client, facts) for facts in some))
        return [facts for facts in found if facts is not None]

    found = with_streaming(session, work)
    if session.is_json:
        print_json(found)
        return
    head = ("name", "messages", "size", "messages/s")
    print_table(head, [_row(facts) for facts in found])


async def _counted(client: StreamingClient, facts: dict[str, Any]) -> dict[str, Any] | None:
    """None: it was deleted meanwhile."""
    now_s = client.environment.runtime.now_us() / 1e6
    newest_from = datetime.fromtimestamp(now_s - RATE_OVER_S, UTC)
    try:
        channel = await client.open_channel(facts["name"])
        whole = await channel.count(count_for_s=COUNT_FOR_S)
        newest = await channel.count(newest_from, count_for_s=COUNT_FOR_S)
    except NotFound:
        return None
    return {
        **facts,
        "messages": whole.messages,
        "bytes": whole.bytes,
        "messages_s": newest.messages / RATE_OVER_S,
        "is_exact": whole.is_exact and newest.is_exact,
    }


def _row(facts: dict[str, Any]) -> tuple[str, str, str, str]:
    over = "" if facts["is_exact"] else "over "
    size, rate = bytes_text(facts["bytes"]), f"{facts['messages_s']:.1f}"
    return facts["name"], f"{over}{facts['messages']}", over + size, over + rate
