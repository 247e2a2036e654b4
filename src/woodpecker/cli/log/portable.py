"""``woodpecker export`` and ``import``, for one log as a file."""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.output import bytes_text, counted, print_json, seqs_text
from woodpecker.cli.common.session import Session, run
from woodpecker.cli.log.logs import Name

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.log.export.export import ExportReport


File = Annotated[Path, typer.Argument(metavar="FILE", help="The path of the export.")]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    app.command("export")(export)
    app.command("import")(import_)


def export(
    ctx: typer.Context,
    name: Name,
    file: File,
    force: Annotated[
        bool,
        typer.Option("--force", help="Overwrite FILE even if it is not an export of this log."),
    ] = False,
) -> None:
    """Write a log and its cursors to one file.

    All checksums are verified on the way. An older export of the same log is replaced only when the
    new one is complete.
    """
    _check(file)
    if not force:
        _check_replaceable(file, name)
    session: Session = ctx.obj

    async def work(client: Client) -> ExportReport:
        from woodpecker.cli.common.opening import open_log

        return await (await open_log(client, name, "channel describe")).export(str(file))

    _print(session, copying(session, work), f"exported log {name} to {file}")


def import_(ctx: typer.Context, name: Name, file: File) -> None:
    """Create a log from an exported file, with the same seqs, entries and cursors."""
    _check(file)
    session: Session = ctx.obj

    async def work(client: Client) -> ExportReport:
        return await client.import_log(name, str(file))

    _print(session, session.with_client(work, creates=True), f"imported {file} as log {name}")


def copying[T](session: Session, work: Callable[[Client], Awaitable[T]]) -> T:
    """Run a copy with a client that can place holds, or with a read-only one if writing is not allowed."""
    from woodpecker.app.client import allowing_failed_race
    from woodpecker.errors import WoodpeckerError

    async def main() -> T:
        async with AsyncExitStack() as stack:
            try:
                # A copy is the way to leave such a bucket, and is incomplete without its holds.
                with allowing_failed_race():
                    client = await stack.enter_async_context(session.connect())
            except WoodpeckerError:
                client = await stack.enter_async_context(session.connect(reads=True))
            return await work(client)

    return run(main())


def _check(file: Path) -> None:
    """An export is checked as a whole before it counts: a pipe cannot be taken back."""
    from woodpecker.errors import InvalidRequest

    if str(file) == "-":
        raise InvalidRequest("name a file: an export cannot go through stdin or stdout")


def _check_replaceable(file: Path, name: str) -> None:
    """Raises: InvalidRequest: something else would be lost."""
    from woodpecker.errors import AlreadyExists, InvalidRequest
    from woodpecker.log.export.export import exported_log

    try:
        if not file.is_file() or not file.stat().st_size:
            return
        found = exported_log(file)
    except OSError as error:
        raise InvalidRequest(f"{file} cannot be read: {error.strerror or error}") from error
    if found != name:
        what = "is not an export" if found is None else f"is the export of log {found}"
        raise AlreadyExists(f"{file} {what}: name another file, or replace it with --force")


def _print(session: Session, report: ExportReport, done: str) -> None:
    if session.is_json:
        print_json(report)
        return
    print(
        f"{done}: {seqs_text(report.first_seq, report.next_seq)}, "
        f"{counted(report.entries, 'entry')}, "
        f"{bytes_text(report.bytes)}, digest {report.digest}"
    )
