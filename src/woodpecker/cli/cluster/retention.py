"""``woodpecker cluster retention``, which shows and sets the default retention of Kafka topics."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.cli.common.times import amount
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests.retention import DefaultRetention

MAX_AGE_S = ((1 << 63) - 1) // 1000
UNIT_NEEDED_BELOW_S = 3_600


def add_to(cluster: typer.Typer) -> None:
    """Register the command in the group ``cluster``."""
    cluster.command("retention")(retention)


def _age(text: str) -> float:
    age_s = amount("_s", 0, MAX_AGE_S)(text)
    # Someone who means 7 days or 168 hours would empty every topic that follows the default.
    if 0 < age_s < UNIT_NEEDED_BELOW_S and text.strip()[-1].isdigit():
        raise typer.BadParameter(
            f"this would delete messages after {age_s} seconds: add a unit, as in {age_s}d or {age_s}s"
        )
    return age_s


def retention(
    ctx: typer.Context,
    age_s: Annotated[
        int | None,
        typer.Option(
            parser=_age,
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
) -> None:
    """Show or set the default retention of Kafka topics.

    It applies to the topics that Kafka clients create without retention.ms, including existing
    ones. Lowering it deletes their older messages.
    """
    session: Session = ctx.obj
    if age_s is not None or apply_to:
        session.writable()
    found = with_admin(session, lambda admin: _work(admin, age_s, apply_to or []))
    age_ms = found.retention_ms
    age = "forever" if age_ms is None or age_ms < 0 else f"{age_ms / 1000:,.15g} s"
    text = f"default retention: {age}\ntopics that follow it: {found.topics}"
    if found.pending:
        text += f" ({found.pending} still being updated)"
    session.report(asdict(found), text)


async def _work(admin: AdminClient, age_s: int | None, names: list[str]) -> DefaultRetention:
    from woodpecker.streaming.requests import ChangeChannel
    from woodpecker.streaming.requests.retention import GetDefaultRetention, SetDefaultRetention

    # A misspelt name should fail before anything has changed.
    for name in names:
        if topic := (await admin.channel(name)).topic:
            raise InvalidRequest(f"{name!r} is a partition of {topic!r}: use that channel's name")
    if age_s is not None:
        request = SetDefaultRetention(retention_ms=age_s * 1000 or None)
        await admin.ask(request, "set the default retention", changes=True)
    for name in names:
        change = ChangeChannel(name=name, default_retention=True)
        await admin.ask(change, f"change channel {name!r}", changes=True)
    return await admin.ask(GetDefaultRetention(), "read the default retention")
