"""``woodpecker broadcast send|list|show|resume``. ``broadcast KEY --to a,b`` also sends."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.common.commands import CommandGroup, Subcommands
from woodpecker.cli.common.output import print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import InvalidRequest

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
OptionalKey = Annotated[
    str | None,
    typer.Argument(
        metavar="KEY",
        help="The key of the broadcast. Repeating a key returns the first result and sends "
        "nothing. Without one, each command sends a new broadcast.",
    ),
]
Barrier = Annotated[
    bool,
    typer.Option("--barrier", help="Send a barrier, which has the same order in all partitions."),
]
Property = Annotated[
    list[str] | None,
    typer.Option("--property", metavar="N=V", help="A property of the message. Can be repeated."),
]
Remember = Annotated[
    int | None,
    typer.Option("--remember-s", min=1, metavar="SECONDS", help="Forget KEY after this time."),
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
    to: Annotated[
        str, typer.Option("--to", metavar="A,B", help="The channels, separated by commas.")
    ],
    key: OptionalKey = None,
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
    barrier: Barrier = False,
    properties: Property = None,
    remember_s: Remember = None,
) -> None:
    """Send one message to all of the given channels, or to none.

    The command returns when every channel has the message.
    """
    from woodpecker.streaming.client.messages import as_properties

    session: Session = ctx.obj
    pairs = [_as_typed(text).partition(b"=") for text in properties or ()]
    if not all(name and equals for name, equals, _ in pairs):
        raise InvalidRequest("--property: use NAME=VALUE")
    checked = as_properties([(name, value) for name, _, value in pairs])
    session.writable()

    async def work(admin: AdminClient) -> BroadcastInfo:
        from woodpecker.streaming.client.broadcasts import send_broadcast

        return await send_broadcast(
            admin.environment,
            [name for part in to.split(",") if (name := part.strip())],
            _as_typed(payload),
            key=key,
            type=type_,
            resources=resource or (),
            barrier=barrier,
            properties=checked,
            remember_s=remember_s,
        )

    _print(session, with_admin(session, work))


def _as_typed(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def list_broadcasts(ctx: typer.Context) -> None:
    """List the broadcasts that are pending, or parked until you resume them."""
    session: Session = ctx.obj

    async def work(admin: AdminClient) -> list[BroadcastInfo]:
        from woodpecker.streaming.requests import ListBroadcasts

        return list((await admin.ask(ListBroadcasts(), "list broadcasts")).broadcasts)

    found = with_admin(session, work)
    if session.is_json:
        print_json([_facts(broadcast) for broadcast in found])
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

    _print(session, with_admin(session, work))


def _facts(found: BroadcastInfo) -> dict[str, Any]:
    return {name: value for name, value in asdict(found).items() if name != "origins"}


def _print(session: Session, found: BroadcastInfo) -> None:
    if session.is_json:
        print_json(_facts(found))
        return
    print(f"broadcast {found.key} is {found.state}{': ' * bool(found.reason)}{found.reason}")
    rows: list[tuple[object, ...]] = [
        (name, p.seq, p.tick, "") for name, p in found.positions.items()
    ]
    rows += [(name, "", "", f"skipped: {why}") for name, why in found.skipped.items()]
    print_table(("channel", "seq", "tick", ""), rows)
