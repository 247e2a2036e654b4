"""``woodpecker broadcast send|list|show|resume``. ``broadcast KEY --to a,b`` also sends."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.common.commands import CommandGroup, Subcommands
from woodpecker.cli.common.output import print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin

if TYPE_CHECKING:
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests import BroadcastInfo, Request

Key = Annotated[
    str,
    typer.Argument(
        metavar="KEY",
        help="The key of the broadcast. Repeating a key returns the first result and sends "
        "nothing.",
    ),
]
SEND = "send"


class _Commands(Subcommands):
    """Treats a first word that is not a subcommand as the key of a broadcast to send."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  click's context
        if args and not args[0].startswith("-") and args[0] not in self.commands:
            args = [SEND, *args]
        return super().parse_args(ctx, args)


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(
        cls=_Commands,
        help="Send one message to several channels, exactly once to each.\n\n`woodpecker "
        "broadcast KEY --to a,b` is short for `woodpecker broadcast send KEY --to a,b`.",
    )
    group.command(SEND)(send)
    group.command("list")(list_broadcasts)
    group.command("show")(show)
    group.command("resume")(resume)
    app.add_typer(group, name="broadcast")


def send(
    ctx: typer.Context,
    key: Key,
    to: Annotated[
        str, typer.Option("--to", metavar="A,B", help="The channels, separated by commas.")
    ],
    payload: Annotated[str, typer.Option(metavar="TEXT", help="The text of the message.")] = "",
    type_: Annotated[
        str, typer.Option("--type", metavar="T", help="The type of the message.")
    ] = "",
    resource: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Broadcasts that name the same resource arrive in the same order on all "
            "channels. Can be repeated.",
        ),
    ] = None,
) -> None:
    """Send one message to all of the given channels, or to none.

    The command returns when every channel has the message.
    """
    from woodpecker.streaming.requests import Broadcast

    request = Broadcast(
        key=key,
        targets=tuple(name for each in to.split(",") if (name := each.strip())),
        payload=payload.encode(errors="surrogateescape"),
        type=type_,
        resources=tuple(resource or ()),
    )
    _ask(ctx, request, f"broadcast {key!r}")


def list_broadcasts(ctx: typer.Context) -> None:
    """List the broadcasts that are pending, or parked until you resume them."""
    session: Session = ctx.obj

    async def work(admin: AdminClient) -> list[BroadcastInfo]:
        from woodpecker.streaming.requests import ListBroadcasts

        return list((await admin.ask(ListBroadcasts(), "list broadcasts")).broadcasts)

    found = with_admin(session, work)
    if session.is_json:
        print_json([asdict(each) for each in found])
    else:
        head = ("id", "key", "state", "written", "skipped", "why")
        print_table(
            head,
            [(b.id, b.key, b.state, len(b.positions), len(b.skipped), b.reason) for b in found],
        )


def show(ctx: typer.Context, key: Key) -> None:
    """Show the state of a broadcast and its position in each channel."""
    from woodpecker.streaming.requests import GetBroadcast

    _ask(ctx, GetBroadcast(key=key), f"find broadcast {key!r}", changes=False)


def resume(
    ctx: typer.Context,
    key: Key,
    skip: Annotated[
        bool, typer.Option("--skip", help="Skip the channels that cannot be written.")
    ] = False,
) -> None:
    """Retry a parked broadcast."""
    from woodpecker.streaming.requests import ResumeBroadcast

    _ask(ctx, ResumeBroadcast(key=key, skip=skip), f"resume broadcast {key!r}")


def _ask(
    ctx: typer.Context, request: Request[BroadcastInfo], what: str, *, changes: bool = True
) -> None:
    session: Session = ctx.obj
    if changes:
        session.writable()

    async def work(admin: AdminClient) -> BroadcastInfo:
        return await admin.ask(request, what, changes=changes)

    found = with_admin(session, work)
    if session.is_json:
        print_json(asdict(found))
        return
    print(f"broadcast {found.key} is {found.state}{': ' * bool(found.reason)}{found.reason}")
    rows: list[tuple[object, ...]] = [
        (name, p.seq, p.tick, "") for name, p in found.positions.items()
    ]
    rows += [(name, "", "", f"skipped: {why}") for name, why in found.skipped.items()]
    print_table(("channel", "seq", "tick", ""), rows)
