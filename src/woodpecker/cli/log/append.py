"""``woodpecker append``, which appends the contents of a file or of stdin to a log as entries."""

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.formats import Format
from woodpecker.cli.common.output import counted, print_json
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.sources import one_source
from woodpecker.cli.common.times import amount
from woodpecker.cli.log.logs import Name

if TYPE_CHECKING:
    from woodpecker.cli.log.appender import Appended
    from woodpecker.log.client import Client


Texts = Annotated[
    list[str] | None,
    typer.Option(
        "--entry",
        "-e",
        metavar="TEXT",
        help="Append this text instead of reading a file. Can be repeated.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("append")(append)


def append(
    ctx: typer.Context,
    name: Name,
    file: Annotated[
        str | None, typer.Argument(metavar="[FILE]", help="The file to read. [default: stdin]")
    ] = None,
    entry: Texts = None,
    form: Annotated[
        Format,
        typer.Option(
            "--format",
            help="How to split the input: an entry per line, JSON lines as `read` prints them, "
            "or raw pieces of --entry-bytes.",
        ),
    ] = Format.LINES,
    entry_bytes: Annotated[
        int,
        typer.Option(
            parser=amount("_bytes", 1, 64 << 20),
            metavar="SIZE",
            help="The size of each entry with --format raw.",
        ),
    ] = 1 << 20,
    producer: Annotated[
        str | None,
        typer.Option(
            metavar="ID",
            help="An id for this input, so that it is appended exactly once. Running the same "
            "command again resumes where it stopped.",
        ),
    ] = None,
    if_idle: Annotated[
        bool,
        typer.Option(
            "--if-idle",
            help="Fail if another program has the log open, instead of fencing that program.",
        ),
    ] = False,
) -> None:
    """Append the lines of a file or of stdin to a log.

    The command takes the log over, which fences any other writer. It prints the first and the last
    seq (sequence number) once all entries are durable.
    """
    from woodpecker.cli.log.appender import AppendOptions, append_input

    session: Session = ctx.obj
    request = AppendOptions(
        name=name,
        source=one_source(file, entry, "--entry"),
        form=form,
        entry_bytes=entry_bytes,
        producer=producer,
        only_if_idle=if_idle,
    )

    async def work(client: Client) -> Appended:
        return await append_input(client, request)

    _print(session, name, session.with_client(work, background=True))


def _print(session: Session, name: str, done: Appended) -> None:
    if session.is_json:
        print_json(done)
    elif done.count:
        print(
            f"{counted(done.count, 'entry')} appended to {name}: seq {done.first_seq} .. {done.last_seq}"
        )
    else:
        print(f"nothing to append to {name}; its next seq is {done.next_seq}")
    if done.fenced and not session.is_json:
        print(f"{name} was open, so its previous writer has been fenced", file=sys.stderr)
    if done.skipped_batches and not session.is_json:
        print(
            f"skipped {counted(done.skipped_batches, 'batch')} that the log already had",
            file=sys.stderr,
        )
