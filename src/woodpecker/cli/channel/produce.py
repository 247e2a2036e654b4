"""``woodpecker produce``, which sends the lines of a file or of stdin to a channel."""

from __future__ import annotations

import sys
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.channel.channels import ChannelName
from woodpecker.cli.common.output import counted, print_json
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.sources import one_source
from woodpecker.cli.common.stream_session import with_streaming
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.cli.channel.sender import Produced, Request
    from woodpecker.streaming.client.client import StreamingClient


class Form(StrEnum):
    """The input format of ``produce``."""

    LINES = "lines"
    JSONL = "jsonl"


Texts = Annotated[
    list[str] | None,
    typer.Option("--message", "-m", metavar="TEXT", help="send this instead; repeatable"),
]
Delete = Annotated[
    bool, typer.Option("--delete", help="each line or --message is a key; send a tombstone for it")
]


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("produce")(produce)


def produce(
    ctx: typer.Context,
    name: ChannelName,
    file: Annotated[str | None, typer.Argument(metavar="[FILE]", help="default: stdin")] = None,
    message: Texts = None,
    form: Annotated[
        Form,
        typer.Option("--format", help="lines: a message per line; jsonl: as `consume` prints it"),
    ] = Form.LINES,
    key_from: Annotated[
        str | None,
        typer.Option(
            metavar="FIELD",
            help="each line is a JSON object; this field of it is the key",
        ),
    ] = None,
    key: Annotated[str | None, typer.Option(metavar="K", help="key of all messages")] = None,
    type_: Annotated[
        str | None, typer.Option("--type", metavar="T", help="type of all messages")
    ] = None,
    transaction: Annotated[
        bool,
        typer.Option(
            "--transaction", help="one transaction: all messages become visible together, or none"
        ),
    ] = False,
    producer: Annotated[
        str | None,
        typer.Option(metavar="ID", help="name of the producer; another one of this name is fenced"),
    ] = None,
    delete: Delete = False,
) -> None:
    """Send FILE, stdin or --message to a channel. Prints the first and last position once all is durable."""
    from woodpecker.cli.channel.sender import Request, send_input

    session: Session = ctx.obj
    session.writable()
    _check_key_options(key, key_from, form)
    if delete and (key is not None or key_from is not None or type_ or form is Form.JSONL):
        raise InvalidRequest(
            "with --delete each line is a key, as in `--delete -m KEY`: leave out --key, "
            "--key-from, --type and --format"
        )
    request = Request(
        name=name,
        source=one_source(file, message, "--message"),
        key=None if key is None else key.encode(errors="surrogateescape"),
        form=form,
        key_from=key_from,
        type=type_,
        transaction=transaction,
        producer=producer,
        delete=delete,
    )

    async def work(client: StreamingClient) -> Produced:
        return await send_input(client, request)

    _print(session, request, with_streaming(session, work))


def _check_key_options(key: str | None, key_from: str | None, form: Form) -> None:
    if key_from is not None and key is not None:
        raise InvalidRequest("--key and --key-from both set the key: leave one of them out")
    if key_from not in (None, "key") and form is Form.JSONL:
        raise InvalidRequest(
            "--key-from is for documents that are sent as they are, but with --format jsonl each line "
            'gives its key as "key": leave one of them out'
        )


def _print(session: Session, request: Request, done: Produced) -> None:
    if session.is_json:
        print_json(done)
    elif done.first is None or done.last is None:
        print("nothing was sent: the input is empty")
    elif request.transaction:
        txn = f"txn {request.name} {done.producer} {done.epoch} {done.transaction}"
        print(f"sent {counted(done.count, 'message')} at seq {done.first.seq}, together: {txn}")
    elif done.partitions > 1:
        print(f"sent {counted(done.count, 'message')} to a channel of {done.partitions} partitions")
    else:
        print(f"sent {counted(done.count, 'message')}, seq {done.first.seq} .. {done.last.seq}")
    sys.stdout.flush()
