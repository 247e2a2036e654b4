"""``woodpecker produce``, which sends the lines of a file or of stdin to a channel."""

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.formats import MessageFormat
from woodpecker.cli.common.output import counted, print_json
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.sources import one_source
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.cli.channel.sender import Produced, ProduceOptions
    from woodpecker.streaming.client.client import StreamingClient


Texts = Annotated[
    list[str] | None,
    typer.Option(
        "--message",
        "-m",
        metavar="TEXT",
        help="Send this text instead of reading a file. Can be repeated.",
    ),
]
Delete = Annotated[
    bool,
    typer.Option(
        "--delete", help="Treat each line or --message as a key, and send a tombstone for it."
    ),
]
InputForm = Annotated[
    MessageFormat,
    typer.Option(
        "--format",
        help="How to read the input: a message per line, or JSON lines as `consume` prints them.",
    ),
]
KeyFrom = Annotated[
    str | None,
    typer.Option(
        metavar="FIELD",
        help="Read each line as a JSON object, and use this field as the key.",
    ),
]
InTransaction = Annotated[
    bool,
    typer.Option(
        "--transaction",
        help="Send everything in one transaction, so that consumers see all messages or none.",
    ),
]
ProducerName = Annotated[
    str | None,
    typer.Option(
        metavar="ID",
        help="The name of the producer. An earlier producer with this name is fenced.",
    ),
]
UnchangedSince = Annotated[
    str | None,
    typer.Option(
        metavar="BOOKMARK",
        help="Send the whole input at once, and only if none of its keys was written since this "
        "bookmark of `channel bookmark`, or this position of an earlier `produce`. Otherwise the "
        "exit code is 6.",
    ),
]
Reads = Annotated[
    list[str] | None,
    typer.Option(
        metavar="K", help="With --unchanged-since, this key must be unchanged too. Can be repeated."
    ),
]
ReadsAll = Annotated[
    bool,
    typer.Option(
        "--reads-all", help="With --unchanged-since, the whole partition must be unchanged."
    ),
]
DeliverAfter = Annotated[
    float | None,
    typer.Option(
        "--deliver-after-s",
        metavar="SECONDS",
        help="Shared subscriptions deliver the messages only after this time. Other readers get "
        "them at once.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("produce")(produce)


def produce(
    ctx: typer.Context,
    name: ChannelName,
    file: Annotated[
        str | None, typer.Argument(metavar="[FILE]", help="The file to read. [default: stdin]")
    ] = None,
    message: Texts = None,
    form: InputForm = MessageFormat.LINES,
    key_from: KeyFrom = None,
    key: Annotated[str | None, typer.Option(metavar="K", help="The key of all messages.")] = None,
    type_: Annotated[
        str | None, typer.Option("--type", metavar="T", help="The type of all messages.")
    ] = None,
    transaction: InTransaction = False,
    producer: ProducerName = None,
    delete: Delete = False,
    unchanged_since: UnchangedSince = None,
    reads: Reads = None,
    reads_all: ReadsAll = False,
    deliver_after_s: DeliverAfter = None,
) -> None:
    """Send the lines of a file or of stdin to a channel.

    The command prints the number of messages once all of them are durable. With --output json, it
    also prints the first and the last position.
    """
    from woodpecker.cli.channel.sender import ProduceOptions, condition_of, send_input

    session: Session = ctx.obj
    session.writable()
    if delete and (key is not None or key_from is not None or type_ or form is MessageFormat.JSONL):
        raise InvalidRequest(
            "with --delete each line is a key, as in `--delete -m KEY`: leave out --key, "
            "--key-from, --type and --format"
        )
    request = ProduceOptions(
        name=name,
        source=one_source(file, message, "--message"),
        key=None if key is None else key.encode(errors="surrogateescape"),
        form=form,
        key_from=_key_field(key, key_from, form),
        type=type_,
        transaction=transaction,
        producer=producer,
        delete=delete,
        deliver_after_s=deliver_after_s,
        condition=condition_of(
            unchanged_since, reads or [], reads_all=reads_all, transaction=transaction
        ),
    )

    async def work(client: StreamingClient) -> Produced:
        return await send_input(client, request)

    _print(session, request, with_streaming(session, work))


def _key_field(key: str | None, key_from: str | None, form: MessageFormat) -> str | None:
    """Return the field that gives the keys, if any. Raises: InvalidRequest: it would be ignored."""
    if form is MessageFormat.JSONL:
        if key_from not in (None, "key"):
            text = 'with --format jsonl, each line gives its key as "key": leave out --key-from'
            raise InvalidRequest(text)
        return None
    if key is not None and key_from is not None:
        raise InvalidRequest("--key and --key-from both set the key: leave out one of them")
    return key_from


def _print(session: Session, request: ProduceOptions, done: Produced) -> None:
    if session.is_json:
        print_json(done)
    elif done.first is None or done.last is None:
        print("nothing was sent: the input is empty")
    elif request.transaction:
        txn = f"txn {request.name} {done.producer} {done.epoch} {done.transaction}"
        print(f"sent {counted(done.count, 'message')} to {request.name} in one transaction ({txn})")
    elif done.partitions > 1:
        print(
            f"sent {counted(done.count, 'message')} to {request.name}, which has "
            f"{counted(done.partitions, 'partition')}"
        )
    else:
        print(f"sent {counted(done.count, 'message')} to {request.name}")
    sys.stdout.flush()
