"""``woodpecker consume`` and ``subscribe``, which print a channel's messages to stdout."""

from __future__ import annotations

import sys
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common import table_flags
from woodpecker.cli.common.formats import Output, Shape
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient

STARTS = "earliest, latest, seq, seq.index, time, 1h (ago), tick:T"
Start = Annotated[str, typer.Option("--from", metavar="X", help=STARTS)]
Type = Annotated[str | None, typer.Option("--type", metavar="T", help="only of this type")]
Key = Annotated[str | None, typer.Option("--key", metavar="K", help="only with this key")]
Property = Annotated[
    list[str] | None,
    typer.Option("--property", metavar="N=V", help="only with this property; repeatable"),
]
Form = Annotated[
    Shape,
    typer.Option(
        "--format", help="lines, raw: payloads as they are; jsonl: with position, key, ..."
    ),
]
FormOrTable = Annotated[
    Output,
    typer.Option(
        "--format",
        help="lines, raw: payloads as they are; jsonl: with position, key, ...; parquet, arrow: a table",
    ),
]
Template = Annotated[
    str | None,
    typer.Option(
        "--template",
        metavar="TEXT",
        help="a line for each, instead of --format: '%p %o %t %k %y %v': partition, seq, time, key, type, payload",
    ),
]


class Ack(StrEnum):
    """Whether ``subscribe`` acknowledges the messages that it prints."""

    AUTO = "auto"
    NONE = "none"


class Order(StrEnum):
    """What a shared subscription keeps in order."""

    KEY = "key"


def _of_shared(metavar: str, text: str) -> Any:  # noqa: ANN401  as typer declares it
    return typer.Option(metavar=metavar, help=f"with --shared: {text}")


FirstStart = Annotated[
    str | None,
    typer.Option(
        "--from", metavar="X", help=f"for a new subscription: {STARTS} (default: earliest)"
    ),
]
AckMode = Annotated[
    Ack,
    typer.Option(help="auto: acknowledge each message once it is printed; none: all come again"),
]
Most = Annotated[
    int | None, typer.Option("--limit", "--max", min=1, metavar="N", help="end after N messages")
]
Shared = Annotated[
    bool, typer.Option("--shared", help="share the messages with other workers of this name")
]
AckWait = Annotated[
    float | None, _of_shared("S", "deliver a message again after S seconds (at first: 30)")
]
MaxDeliveries = Annotated[
    int | None, _of_shared("N", "give a message up after N deliveries (at first: 0, no limit)")
]
DeadLetters = Annotated[str | None, _of_shared("CHANNEL", "send the messages given up there")]
Ordered = Annotated[Order | None, _of_shared("key", "deliver a key's messages one after another")]
Prefetch = Annotated[int | None, _of_shared("N", "fetch N messages ahead (default: by speed)")]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    app.command("consume")(consume)
    app.command("subscribe")(subscribe)


def consume(
    ctx: typer.Context,
    name: ChannelName,
    start: Start = "earliest",
    end: Annotated[
        str | None,
        typer.Option(
            "--to", metavar="Y", help="exclusive: seq, seq.index, time, 1h (ago), tick:T, tail"
        ),
    ] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="wait for new messages")] = False,
    type_: Type = None,
    key: Key = None,
    properties: Property = None,
    shape: FormOrTable = Output.LINES,
    template: Template = None,
    limit: Annotated[
        int | None, typer.Option(min=0, metavar="N", help="at most N messages")
    ] = None,
    payload: table_flags.Payload = None,
    schema: table_flags.Schema = None,
    errors: table_flags.Errors = None,
    unknown_fields: table_flags.UnknownFields = None,
    infer_rows: table_flags.InferRows = None,
) -> None:
    """Print the messages of a channel. With --follow, wait for new ones, up to --to if it is given."""
    from woodpecker.cli.channel.message_output import Request, copy_out

    session: Session = ctx.obj
    if follow and end in ("tail", "latest"):
        raise InvalidRequest(f"--to {end} waits for nothing: leave out --follow, or leave out --to")
    flags = table_flags.TableFlags(
        output=shape,
        payload=payload,
        schema=schema,
        errors=errors,
        unknown_fields=unknown_fields,
        infer_rows=infer_rows,
    )
    request = Request(
        name=name,
        start=start,
        end=end if follow else end or "tail",
        follow=follow,
        type=type_,
        key=key,
        properties=properties or [],
        shape=flags.checked(follow=follow, template=template),
        limit=limit,
        template=template,
    )

    async def work(client: StreamingClient) -> None:
        await copy_out(client, request, sys.stdout.buffer)

    with_streaming(session, work)


def subscribe(
    ctx: typer.Context,
    name: ChannelName,
    cursor: Annotated[str, typer.Argument(metavar="CURSOR", help="name of the subscription")],
    start: FirstStart = None,
    ack: AckMode = Ack.AUTO,
    limit: Most = None,
    type_: Type = None,
    key: Key = None,
    properties: Property = None,
    shape: Form = Shape.LINES,
    template: Template = None,
    shared: Shared = False,
    ack_wait_s: AckWait = None,
    max_deliveries: MaxDeliveries = None,
    dead_letters: DeadLetters = None,
    ordered: Ordered = None,
    prefetch: Prefetch = None,
) -> None:
    """Print the messages of a subscription. The next run continues behind what was acknowledged.

    --from is where a new subscription begins. Its filter cannot change.
    """
    from woodpecker.cli.channel.message_output import Request, copy_subscribed
    from woodpecker.streaming.client.shared_opening import SharedOptions

    session: Session = ctx.obj
    request = Request(
        name=name,
        start=start,
        end=None,
        follow=True,
        type=type_,
        key=key,
        properties=properties or [],
        shape=shape,
        limit=limit,
        template=template,
    )

    options = SharedOptions(
        ack_wait_s=ack_wait_s,
        max_deliveries=max_deliveries,
        dead_letters=dead_letters,
        ordered=None if ordered is None else "key",
        prefetch=prefetch,
    )
    if not shared and (given := options.given):
        raise InvalidRequest(f"--{given[0].replace('_', '-')} needs --shared")

    async def work(client: StreamingClient) -> None:
        acknowledge = ack is Ack.AUTO
        await copy_subscribed(
            client,
            request,
            cursor,
            sys.stdout.buffer,
            acknowledge=acknowledge,
            shared=options if shared else None,
        )

    with_streaming(session, work)
