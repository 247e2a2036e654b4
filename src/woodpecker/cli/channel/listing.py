"""``woodpecker channel list``."""

from collections.abc import Sequence
from dataclasses import asdict
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.channel.sizes import print_sizes
from woodpecker.cli.common.output import counted, print_json, print_table, time_text, warn
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.client.describing import Activity
    from woodpecker.streaming.requests import Channel

PAGE = 1000
# The names come from the coordinator, and are needed most while a leader is down.
LEADERS_S = 3.0


class Order(StrEnum):
    """How the channels are sorted."""

    NAME = "name"
    LAST_MESSAGE = "last-message"


def list_channels(
    ctx: typer.Context,
    prefix: Annotated[
        str, typer.Option(metavar="TEXT", help="List only names that start with this prefix.")
    ] = "",
    sizes: Annotated[
        bool, typer.Option("--sizes", help="Also show messages, rate and size.")
    ] = False,
    order: Annotated[
        Order, typer.Option(help="With last-message, the channels written last come first.")
    ] = Order.NAME,
    limit: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=10_000,
            metavar="N",
            help="List only the first N channels. Without it, --order last-message lists up to "
            "10,000, and fails if there are more.",
        ),
    ] = None,
) -> None:
    """List the channels, with the time of their last message."""
    session: Session = ctx.obj
    if order is Order.NAME:
        found = with_admin(session, partial(_by_name, prefix, limit))
    else:
        found = with_admin(session, partial(_by_last_message, prefix, limit))
    listed = [(info, facts_of(info, activity)) for info, activity in found]
    if sizes:
        print_sizes(session, listed)
    elif session.is_json:
        print_json([facts for _, facts in listed])
    else:
        _print_list([facts for _, facts in listed])


async def _by_name(
    prefix: str, limit: int | None, admin: AdminClient
) -> Sequence[tuple[Channel, Activity | None]]:
    from woodpecker.streaming.client.describing import known_activities

    infos = await all_channels(admin, prefix, limit)
    known = await known_activities(admin.environment, infos, LEADERS_S)
    if unknown := len(infos) - len(known):
        warn(f"no leader has told the last message of {counted(unknown, 'channel')}")
    return [(info, known.get(info.vcid)) for info in infos]


async def _by_last_message(
    prefix: str, limit: int | None, admin: AdminClient
) -> Sequence[tuple[Channel, Activity | None]]:
    from woodpecker.streaming.client.describing import MOST_DESCRIBED, first_channels

    if (
        limit is None
        and len(await all_channels(admin, prefix, MOST_DESCRIBED + 1)) > MOST_DESCRIBED
    ):
        raise InvalidRequest(
            f"there are over {MOST_DESCRIBED:,} channels: give --limit or --prefix"
        )
    return await first_channels(admin.environment, prefix, "last_message", limit or MOST_DESCRIBED)


async def all_channels(
    admin: AdminClient, prefix: str = "", limit: int | None = None
) -> list[Channel]:
    """Return the records of the channels, without their partitions."""
    from woodpecker.streaming.client.deleting import check_no_pattern
    from woodpecker.streaming.requests import ListChannels

    check_no_pattern(prefix)
    found: list[Channel] = []
    while True:
        after = found[-1].name if found else ""
        page = await admin.ask(
            ListChannels(prefix=prefix, start_after=after, limit=PAGE), "list channels"
        )
        found += page.channels
        if not page.more or (limit is not None and len(found) >= limit):
            return found[:limit]


def facts_of(info: Channel, activity: Activity | None) -> dict[str, Any]:
    """Return what ``list`` and ``describe`` both print. Without ``activity``, its facts are None."""
    from woodpecker.streaming.core.channels.expiry import expire_after_s
    from woodpecker.streaming.core.channels.modes import mode_of

    return {
        **asdict(info),
        "attributes": dict(info.attributes),
        "mode": mode_of(info.attributes) or None,
        "expire_after_s": expire_after_s(info.attributes),
        "last_message_ms": None if activity is None else activity.known_ms,
        "finished": None if activity is None else activity.is_finished,
    }


def last_message_text(milliseconds: int | None) -> str:
    """Format the fact ``last_message_ms``."""
    return "unknown" if milliseconds is None else time_text(milliseconds) or "never"


def _print_list(channels: list[dict[str, Any]]) -> None:
    fields = ["name", "vcid", "pchannel", "partitions", "state"]
    if any(channel["mode"] for channel in channels):
        fields.append("mode")
    head = ["number" if field == "vcid" else field for field in fields]
    rows = []
    for one in channels:
        shown = one | {"state": "finished" if one["finished"] else one["state"]}
        last = last_message_text(one["last_message_ms"])
        rows.append([*(shown[field] or "" for field in fields), last])
    print_table([*head, "last message"], rows)
