"""``woodpecker audit``, which prints the audit log.

The log records refused requests and what was created, deleted, granted or moved.
"""

from __future__ import annotations

import getpass
import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.app.times import HINT, moment_of
from woodpecker.cli.common.output import print_json, time_text
from woodpecker.cli.common.session import Session
from woodpecker.core.text import one_line
from woodpecker.errors import InvalidRequest, NotFound, OutOfRange, WoodpeckerError

if TYPE_CHECKING:
    from datetime import datetime

    from woodpecker.client.client import Client
    from woodpecker.streaming.core.access.events import Event

LOOK_MS = 1_000.0
COMMANDS = "commands"  # the log of those who change users


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("audit")(audit)


def audit(
    ctx: typer.Context,
    start: Annotated[
        str,
        typer.Option(
            "--from", metavar="TIME", help="Start at this time, or at an age such as 1h30m."
        ),
    ] = "1d",
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep waiting for new events.")
    ] = False,
) -> None:
    """Print the audit trail of administrative changes and refused requests.

    The service starts to record events when the first user is added.
    """
    session: Session = ctx.obj
    moment = moment_of(start)
    if moment is None:
        raise InvalidRequest(f"--from {start!r}: give {HINT}")

    async def work(client: Client) -> None:
        async for event in events(client, moment, follow=follow):
            if session.is_json:
                print_json(asdict(event))
            else:
                print(line(event), flush=True)

    session.with_client(work, reads=True)


def line(event: Event) -> str:
    """One event for people. Clients choose parts of it, and must not be able to forge a second line."""
    where = f" at {event.host}" if event.host else ""
    times = f" ({event.count} times)" if event.count > 1 else ""
    refused = f": refused{times}: {event.refused}" if event.refused else times
    what = f"{event.what} {event.name}".strip()
    return one_line(f"{time_text(event.at_us // 1000)}  {event.who}{where}: {what}{refused}")


async def events(client: Client, start: datetime, *, follow: bool) -> AsyncIterator[Event]:
    """Of all who write the trail, in the order of time; while following, as they are found."""
    from woodpecker.streaming.auth.audit import PREFIX
    from woodpecker.streaming.core.access.events import read

    runtime, places = client.environment.runtime, dict[str, int]()
    while True:
        found: list[Event] = []
        for name in await client.list_logs(PREFIX):
            with suppress(NotFound):  # deleted just now
                log = await client.open_log(name)
                try:
                    async for entry in log.read(places.get(name, start), "tail"):
                        found.append(read(entry.payload))
                        places[name] = entry.seq + 1
                except OutOfRange as error:
                    places[name] = error.earliest or 0  # it was trimmed meanwhile
        for event in sorted(found, key=lambda event: event.at_us):
            yield event
        if not follow:
            return
        await runtime.sleep_ms(LOOK_MS)


async def note(client: Client, what: str) -> None:
    """Who runs this command has done that."""
    from woodpecker.streaming.auth.audit import open_audit_log
    from woodpecker.streaming.core.access.events import Event, written

    try:
        who = f"{getpass.getuser()}@{socket.gethostname()}"
    except (ImportError, KeyError, OSError):
        who = f"somebody@{socket.gethostname()}"
    event = Event(who=who, what=what, at_us=client.environment.runtime.now_us())
    try:
        writer = await open_audit_log(client, COMMANDS)
        try:
            await writer.append(written(event))
        finally:
            await writer.close()
    except WoodpeckerError as error:
        typer.echo(
            f"the change was made, but could not be written to the audit trail: {error}", err=True
        )
