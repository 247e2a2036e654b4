"""``woodpecker cursor list|show|commit|delete``."""

from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.opening import open_log
from woodpecker.cli.common.output import print_facts, print_json, print_table, warn
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.logs import Name
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.rules.service_logs import check_free

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.log.cursor import Cursor
    from woodpecker.log.handle import Log

CursorName = Annotated[str, typer.Argument(metavar="CURSOR", help="The name of the cursor.")]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Manage the saved positions of a log's readers.")
    group.command("list")(list_cursors)
    group.command("show")(show)
    group.command("commit")(commit)
    group.command("delete")(delete)
    app.add_typer(group, name="cursor")


def list_cursors(ctx: typer.Context, name: Name) -> None:
    """List the cursors of a log with their lag."""
    session: Session = ctx.obj

    async def work(log: Log) -> None:
        found = [_facts(cursor, await log.tail()) for cursor in await log.cursors()]
        if session.is_json:
            print_json(found)
        else:
            print_table(("cursor", "position", "lag"), [list(row.values()) for row in found])

    session.with_log(name, work, reads=True)


def show(ctx: typer.Context, name: Name, cursor: CursorName) -> None:
    """Show the position and the lag of one cursor."""
    session: Session = ctx.obj

    async def work(client: Client) -> None:
        log = await open_log(client, name)
        _print(session, await _find(client, log, cursor), await log.tail())

    session.with_client(work, reads=True)


def commit(
    ctx: typer.Context,
    name: Name,
    cursor: CursorName,
    position: Annotated[
        str,
        typer.Argument(
            metavar="POSITION",
            help="A seq, earliest, latest, -N (N entries before the end), a time, or an age "
            "such as 1h.",
        ),
    ],
) -> None:
    """Move a cursor to a position, and create it if it does not exist.

    All entries before POSITION count as processed.
    """
    session: Session = ctx.obj

    async def work(client: Client) -> None:
        from woodpecker.cli.log.positions import check_past, seq_of
        from woodpecker.log.rules.snapshots import CURSOR_PREFIX

        log = await open_log(client, name)
        check_past(position, "POSITION", client.environment.runtime.now_us())
        position_seq = await seq_of(client, log, position, "POSITION")
        await _check_free(client, name)
        try:
            opened, is_new = await _find(client, log, cursor), False
        except NotFound:
            opened, is_new = await log.cursor(cursor, start=position_seq), True
        if cursor.startswith(CURSOR_PREFIX) and position_seq > opened.position:
            raise InvalidRequest(
                f"cursor {cursor} keeps the entries that a replica's snapshots need, so only the "
                "replica moves it forward: save a snapshot, or use `woodpecker log trim --force`"
            )
        if opened.position != position_seq:
            await opened.commit(position_seq)
        if session.is_json:
            print_json({**_facts(opened, await log.tail()), "created": is_new})
            return
        _print(session, opened, await log.tail())
        if is_new:
            warn(f"created cursor {cursor}; `woodpecker cursor list {name}` shows all cursors")

    session.with_client(work)


def delete(
    ctx: typer.Context,
    name: Name,
    cursor: CursorName,
    force: Annotated[
        bool,
        typer.Option("--force", help="Delete a replica's cursor, together with its snapshots."),
    ] = False,
) -> None:
    """Delete a cursor, so that it no longer holds back trimming."""
    session: Session = ctx.obj

    async def work(client: Client) -> None:
        await _check_free(client, name)
        await (await _find(client, await open_log(client, name), cursor)).delete(force=force)
        session.report(
            {"cursor": cursor, "deleted": True}, f"deleted cursor {cursor} of log {name}"
        )

    session.with_client(work)


async def _check_free(client: Client, name: str) -> None:
    """Raises: InvalidRequest: the cursors of the log are a service's subscriptions."""
    check_free(await client.environment.catalog.read(name))


async def _find(client: Client, log: Log, name: str) -> Cursor:
    from woodpecker.log.cursor import find_cursor

    return await find_cursor(client.environment, log.name, log.log_id, name)


def _facts(cursor: Cursor, tail: int) -> dict[str, object]:
    return {
        "name": cursor.name,
        "position": cursor.position,
        "lag": max(0, tail - cursor.position),
    }


def _print(session: Session, cursor: Cursor, tail: int) -> None:
    facts = _facts(cursor, tail)
    if session.is_json:
        print_json(facts)
    else:
        print_facts(facts)
