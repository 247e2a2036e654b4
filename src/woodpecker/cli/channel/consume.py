"""``woodpecker consume`` and ``subscribe``, which print a channel's messages to stdout."""

import sys
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.system import prints_into_pipe
from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common import table_flags
from woodpecker.cli.common.formats import Output, Shape
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.tables.schemas.registry import SchemaRegistry

STARTS = "earliest, latest, a seq, seq.index, a time, an age such as 1h, or tick:T"
Start = Annotated[
    str, typer.Option("--from", metavar="POSITION", help=f"Where to start: {STARTS}.")
]
Type = Annotated[
    str | None, typer.Option("--type", metavar="T", help="Print only messages of this type.")
]
Key = Annotated[
    str | None, typer.Option("--key", metavar="K", help="Print only messages with this key.")
]
Property = Annotated[
    list[str] | None,
    typer.Option(
        "--property", metavar="N=V", help="Print only messages with this property. Can be repeated."
    ),
]
Form = Annotated[
    Shape,
    typer.Option(
        "--format",
        help="lines, raw and hex print only payloads. jsonl adds the position, key and properties.",
    ),
]
FormOrTable = Annotated[
    Output,
    typer.Option(
        "--format",
        help="lines, raw and hex print only payloads. jsonl adds the position, key and "
        "properties. parquet and arrow write a table.",
    ),
]
Template = Annotated[
    str | None,
    typer.Option(
        "--template",
        metavar="TEXT",
        help="Print each message with this template instead of --format. %p is the "
        "partition, %o the seq, %t the time, %k the key, %y the type and %v the "
        "payload.",
    ),
]
Decode = Annotated[
    bool,
    typer.Option(
        "--decode",
        help="Decode Avro and JSON in Confluent's framing, with the setting schema_registry.",
    ),
]
RecordNames = Annotated[
    bool,
    typer.Option(
        "--record-names",
        help="Print the name of every decoded Avro record, even before a second type appears.",
    ),
]
Registry = Annotated[
    str | None, typer.Option(metavar="URL", help="Decode messages with this schema registry.")
]
SubscriptionName = Annotated[
    str, typer.Argument(metavar="SUBSCRIPTION", help="The name of the subscription.")
]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Keep waiting for new messages.")]
Limit = Annotated[int | None, typer.Option(min=0, metavar="N", help="Print at most N messages.")]
Last = Annotated[
    int | None,
    typer.Option(
        min=0, metavar="N", help="Print only the newest N messages, up to 10,000, oldest first."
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
    return typer.Option(metavar=metavar, help=f"With --shared, {text}")


FirstStart = Annotated[
    str | None,
    typer.Option(
        "--from",
        metavar="POSITION",
        help=f"Where a new subscription starts: {STARTS}. [default: earliest]",
    ),
]
AckMode = Annotated[
    Ack | None,
    typer.Option(
        help="auto acknowledges each message once it is printed. With none, the messages "
        "are delivered again. The default is auto, but output to a pipe needs this option or --max."
    ),
]
Most = Annotated[
    int | None, typer.Option("--limit", "--max", min=1, metavar="N", help="Exit after N messages.")
]
Shared = Annotated[
    bool,
    typer.Option(
        "--shared",
        help="Use the subscription as a work queue, which shares its messages among all workers.",
    ),
]
AckWait = Annotated[
    float | None,
    _of_shared(
        "S",
        "redeliver a message whose worker has not responded for S seconds. [default "
        "for a new queue: 30]",
    ),
]
MaxDeliveries = Annotated[
    int | None,
    _of_shared("N", "reject a message after N deliveries. [default for a new queue: 0, no limit]"),
]
DeadLetters = Annotated[
    str | None, _of_shared("CHANNEL", "send rejected messages to this channel.")
]
Ordered = Annotated[
    Order | None, _of_shared("key", "deliver the messages of each key one at a time, in order.")
]
Prefetch = Annotated[
    int | None, _of_shared("N", "fetch N messages ahead. [default: adapts to the worker's speed]")
]
Stop = Annotated[
    str | None,
    typer.Option(
        "--to",
        metavar="Y",
        help="Stop before this position: a seq, seq.index, a time, an age, tick:T, or tail "
        "for the current end.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    app.command("consume")(consume)
    app.command("subscribe")(subscribe)


def registry_of(session: Session, url: str | None, *, decode: bool) -> SchemaRegistry | None:
    """Return the registry that ``--schema-registry`` or ``--decode`` asks for, if any."""
    """The setting alone decodes nothing, because scripts that copy messages need their bytes."""
    if url is None and not decode:
        return None
    from woodpecker.tables.schemas.registry import configured

    registry = configured(session.with_flags({"schema_registry": url}).config.text)
    if registry is None:
        raise InvalidRequest("--decode needs --schema-registry URL, or WOODPECKER_SCHEMA_REGISTRY")
    return registry


def consume(
    ctx: typer.Context,
    name: ChannelName,
    start: Start = "earliest",
    end: Stop = None,
    follow: Follow = False,
    type_: Type = None,
    key: Key = None,
    properties: Property = None,
    shape: FormOrTable = Output.LINES,
    template: Template = None,
    limit: Limit = None,
    last: Last = None,
    decode: Decode = False,
    schema_registry: Registry = None,
    record_names: RecordNames = False,
    payload: table_flags.Payload = None,
    schema: table_flags.Schema = None,
    errors: table_flags.Errors = None,
    unknown_fields: table_flags.UnknownFields = None,
    infer_rows: table_flags.InferRows = None,
    skip_blank: table_flags.SkipBlank = False,
) -> None:
    """Print the messages of a channel.

    The command exits at the current end of the channel. With --follow, it waits for new messages,
    up to --to if that is given.
    """
    from woodpecker.cli.channel.message_output import ConsumeOptions, copy_out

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
        skip_blank=skip_blank,
    )
    request = ConsumeOptions(
        name=name,
        start=start,
        end=end if follow else end or "tail",
        follow=follow,
        type=type_,
        key=key,
        properties=properties or [],
        shape=flags.checked(follow=follow, template=template),
        limit=limit,
        last=last,
        template=template,
        registry=registry_of(session, schema_registry, decode=decode),
        names_records=record_names,
    )

    async def work(client: StreamingClient) -> None:
        await copy_out(client, request, sys.stdout.buffer)

    with_streaming(session, work)


def _acknowledges(ack: Ack | None, limit: int | None) -> bool:
    if ack is None and limit is None and prints_into_pipe():
        raise InvalidRequest(
            "a pipe takes many messages that its reader may never see, and they would all be "
            "acknowledged: give --max N, or --ack none to keep them, or --ack auto to accept that"
        )
    return ack is not Ack.NONE


def subscribe(
    ctx: typer.Context,
    name: ChannelName,
    cursor: SubscriptionName,
    start: FirstStart = None,
    ack: AckMode = None,
    limit: Most = None,
    type_: Type = None,
    key: Key = None,
    properties: Property = None,
    shape: Form = Shape.LINES,
    template: Template = None,
    decode: Decode = False,
    schema_registry: Registry = None,
    record_names: RecordNames = False,
    shared: Shared = False,
    ack_wait_s: AckWait = None,
    max_deliveries: MaxDeliveries = None,
    dead_letters: DeadLetters = None,
    ordered: Ordered = None,
    prefetch: Prefetch = None,
) -> None:
    """Print the messages of a subscription, and remember how far it has read.

    The next run continues after the last acknowledged message. The first run creates the
    subscription, and its filter cannot be changed later.
    """
    from woodpecker.cli.channel.message_output import ConsumeOptions, copy_subscribed
    from woodpecker.streaming.client.queues.opening import SharedOptions

    session: Session = ctx.obj
    request = ConsumeOptions(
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
        registry=registry_of(session, schema_registry, decode=decode),
        names_records=record_names,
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
    acknowledge = _acknowledges(ack, limit)

    async def work(client: StreamingClient) -> None:
        queue = options if shared else None
        await copy_subscribed(
            client, request, cursor, sys.stdout.buffer, acknowledge=acknowledge, shared=queue
        )

    with_streaming(session, work)
