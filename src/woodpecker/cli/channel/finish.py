"""``woodpecker channel finish``: closes a channel to further messages."""

from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient


def add_to(group: typer.Typer) -> None:
    """Register the command of this file."""
    group.command("finish")(finish)


def finish(
    ctx: typer.Context,
    name: ChannelName,
    unchanged_since: Annotated[
        str | None,
        typer.Option(
            metavar="BOOKMARK",
            help="Finish it only if nothing was written since this bookmark of `channel bookmark`, "
            "or this position. Otherwise the exit code is 6.",
        ),
    ] = None,
    yes: Yes = False,
) -> None:
    """Close a channel to further messages, for good.

    The channel keeps its messages, and its readers end after the last one. It must have only one
    partition.
    """
    session: Session = ctx.obj
    session.writable()
    confirm(f"finish channel {name}, which then never takes a message again", yes=yes)

    async def work(client: StreamingClient) -> None:
        channel = await client.open_channel(name)
        await channel.finish(unchanged_since=... if unchanged_since is None else unchanged_since)
        session.report({"name": name, "finished": True}, f"finished channel {name}")

    with_streaming(session, work)
