"""``woodpecker read``, which prints a log's entries to stdout."""

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common import table_flags
from woodpecker.cli.common.formats import Output
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.logs import Name

if TYPE_CHECKING:
    from woodpecker.log.client import Client

Start = Annotated[
    str,
    typer.Option(
        "--from",
        metavar="POSITION",
        help="Where to start: a seq, earliest, latest, -N (the last N entries), a time, an "
        "age such as 1h, or cursor:NAME.",
    ),
]
Stop = Annotated[
    str | None,
    typer.Option(
        "--to",
        metavar="Y",
        help="Stop before this seq, time or age, or at the current end with tail.",
    ),
]
OutputForm = Annotated[
    Output,
    typer.Option(
        "--format",
        help="lines, raw and hex print only payloads. jsonl adds the seq, headers and time. "
        "parquet and arrow write a table.",
    ),
]
LineTemplate = Annotated[
    str | None,
    typer.Option(
        metavar="TEXT",
        help="Print each entry with this template instead of --format. %o is the seq, %t "
        "the time and %v the payload.",
    ),
]
MaxPause = Annotated[
    int,
    typer.Option(
        min=10,
        max=3_600_000,
        metavar="MS",
        help="The longest pause between two polls of a bucket while waiting for entries.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("read")(read)


def read(
    ctx: typer.Context,
    name: Name,
    start: Start = "earliest",
    end: Stop = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep waiting for new entries.")
    ] = False,
    shape: OutputForm = Output.LINES,
    limit: Annotated[
        int | None, typer.Option(min=0, metavar="N", help="Print at most N entries.")
    ] = None,
    template: LineTemplate = None,
    payload: table_flags.Payload = None,
    schema: table_flags.Schema = None,
    errors: table_flags.Errors = None,
    unknown_fields: table_flags.UnknownFields = None,
    infer_rows: table_flags.InferRows = None,
    skip_blank: table_flags.SkipBlank = False,
    max_pause_ms: MaxPause = 1000,
) -> None:
    """Print the entries of a log."""
    from woodpecker.cli.log.entry_output import ReadOptions, copy_out

    session: Session = ctx.obj
    flags = table_flags.TableFlags(
        output=shape,
        payload=payload,
        schema=schema,
        errors=errors,
        unknown_fields=unknown_fields,
        infer_rows=infer_rows,
        skip_blank=skip_blank,
    )
    request = ReadOptions(
        name=name,
        start=start,
        end=end,
        follow=follow,
        shape=flags.checked(follow=follow, template=template),
        limit=limit,
        template=template,
        max_pause_ms=max_pause_ms,
    )

    async def work(client: Client) -> None:
        # A log with old metadata is rescued like this, and the exit code says that it is not whole.
        guard = client.environment.staleness
        guard.defers = bool(session.config["read_only"]) and not follow
        await copy_out(client, request, sys.stdout.buffer)
        if guard.deferred is not None:
            raise guard.deferred

    session.with_client(work, reads=True)
