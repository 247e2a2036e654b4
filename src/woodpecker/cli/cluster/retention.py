"""``woodpecker cluster retention``, which shows and sets the default retention of Kafka topics."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.confirming import Yes
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin, with_streaming
from woodpecker.cli.common.times import retention_age
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.core.channels.keeping import Settings
    from woodpecker.streaming.requests import Channel
    from woodpecker.streaming.requests.retention import DefaultRetention

MAX_AGE_S = ((1 << 63) - 1) // 1000


def add_to(cluster: typer.Typer) -> None:
    """Register the command in the group ``cluster``."""
    cluster.command("retention")(retention)


def retention(
    ctx: typer.Context,
    age_s: Annotated[
        int | None,
        typer.Option(
            parser=retention_age(0, MAX_AGE_S),
            metavar="AGE",
            help="Set the default, as a duration such as 7d. 0 removes it.",
        ),
    ] = None,
    apply_to: Annotated[
        list[str] | None,
        typer.Option(
            metavar="CHANNEL",
            help="Make this channel follow the default instead of its own age. Can be repeated.",
        ),
    ] = None,
    yes: Yes = False,
) -> None:
    """Show or set the default retention of Kafka topics.

    It applies to the topics that Kafka clients create without retention.ms, including existing
    ones. If that makes some of their messages expire, the command counts those and asks.
    """
    session: Session = ctx.obj
    if age_s is not None or apply_to:
        session.writable()
        if not yes:
            _confirm(session, age_s, apply_to or [])
    found = with_admin(session, lambda admin: _work(admin, age_s, apply_to or []))
    age_ms = found.retention_ms
    age = "forever" if age_ms is None or age_ms < 0 else f"{age_ms / 1000:,.15g} s"
    text = f"default retention: {age}\ntopics that follow it: {found.topics}"
    if found.pending:
        text += f" ({found.pending} still being updated)"
    session.report(asdict(found), text)


def _confirm(session: Session, age_s: int | None, names: list[str]) -> None:
    from woodpecker.cli.channel.expiring import confirm_losses, losses
    from woodpecker.cli.channel.listing import all_channels
    from woodpecker.streaming.core.channels.default_retention import (
        FOREVER,
        following,
        inherited_ms,
    )
    from woodpecker.streaming.requests.retention import GetDefaultRetention

    async def affected(admin: AdminClient) -> list[tuple[Channel, Settings]]:
        found = {name: await _whole_channel(admin, name) for name in names}
        if age_s is None:
            now = await admin.ask(GetDefaultRetention(), "read the default retention")
            default_ms = FOREVER if now.retention_ms is None else now.retention_ms
        else:
            default_ms = age_s * 1000 or FOREVER
            found |= {
                info.name: info
                for info in await all_channels(admin)
                if inherited_ms(info.attributes) or info.settings_withheld
            }
        return [(info, following(info.attributes, default_ms)) for info in found.values()]

    if changes := with_admin(session, affected):
        confirm_losses(with_streaming(session, lambda client: losses(client, changes)))


async def _whole_channel(admin: AdminClient, name: str) -> Channel:
    if (info := await admin.channel(name)).topic:
        raise InvalidRequest(f"{name!r} is a partition of {info.topic!r}: use that channel's name")
    return info


async def _work(admin: AdminClient, age_s: int | None, names: list[str]) -> DefaultRetention:
    from woodpecker.streaming.requests import ChangeChannel
    from woodpecker.streaming.requests.retention import GetDefaultRetention, SetDefaultRetention

    # A misspelt name should fail before anything has changed.
    for name in names:
        await _whole_channel(admin, name)
    if age_s is not None:
        request = SetDefaultRetention(retention_ms=age_s * 1000 or None)
        await admin.ask(request, "set the default retention", changes=True)
    for name in names:
        change = ChangeChannel(name=name, default_retention=True)
        await admin.ask(change, f"change channel {name!r}", changes=True)
    return await admin.ask(GetDefaultRetention(), "read the default retention")
