"""``woodpecker audit``, which prints the audit log.

The log records refused requests and what was created, deleted, granted or moved.
"""

import getpass
import socket
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.app.times import HINT, moment_of
from woodpecker.base.text import one_line
from woodpecker.cli.common.output import print_json, time_text, warn
from woodpecker.cli.common.session import Session
from woodpecker.errors import (
    Conflict,
    Fenced,
    InvalidRequest,
    NotFound,
    OutOfRange,
    WoodpeckerError,
)

if TYPE_CHECKING:
    from datetime import datetime

    from woodpecker.log.client import Client
    from woodpecker.streaming.core.access.events import Event

LIST_MS = 15_000.0  # between searches for the logs of new members
QUEUED_EVENTS = 1_000
NOTE_TRIES = 30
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

    The service starts to record events when it first demands a login.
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
    what = f"{event.what} {event.name}".strip() + (event.reason and f": {event.reason}")
    return one_line(f"{time_text(event.at_us // 1000)}  {event.who}{where}: {what}{refused}")


async def events(client: Client, start: datetime, *, follow: bool) -> AsyncIterator[Event]:
    """Of all who write the trail, in the order of time; while following, as they are found."""
    from woodpecker.streaming.auth.audit import PREFIX

    positions: dict[str, int] = {}
    found = [
        event
        for name in await client.list_logs(PREFIX)
        async for event in _events_of(client, name, start, positions, follow=False)
    ]
    for event in sorted(found, key=lambda event: event.at_us):
        yield event
    if follow:
        async with aclosing(_new_events(client, start, positions)) as new:
            async for event in new:
                yield event


async def _events_of(
    client: Client, name: str, start: datetime, positions: dict[str, int], *, follow: bool
) -> AsyncIterator[Event]:
    """Yield the events of one log, and keep its next seq in ``positions``."""
    from woodpecker.streaming.core.access.events import read

    has_warned = False
    try:
        log = await client.open_log(name)
        while True:
            try:
                async with log.read(positions.get(name, start), follow=follow) as entries:
                    async for entry in entries:
                        positions[name] = entry.seq + 1
                        try:
                            event = read(entry.payload)
                        except ValueError, TypeError:
                            # Anybody can give a log of their own such a name.
                            if not has_warned:
                                warn(
                                    f"log {name!r} has entries that are no events: they are skipped"
                                )
                            has_warned = True
                        else:
                            yield event
            except OutOfRange as error:
                positions[name] = error.earliest or 0  # it was trimmed meanwhile
            else:
                return
    except NotFound:
        positions.pop(name, None)  # it was deleted, and may be created again


async def _new_events(
    client: Client, start: datetime, positions: dict[str, int]
) -> AsyncGenerator[Event]:
    """Follow each log, because reading them all again and again would be expensive on a bucket."""
    import asyncio

    from woodpecker.base.runtime.scope import Scope
    from woodpecker.streaming.auth.audit import PREFIX

    runtime, followers = client.environment.runtime, dict[str, asyncio.Task[None]]()
    found: asyncio.Queue[Event | Exception] = asyncio.Queue(QUEUED_EVENTS)

    scope = Scope(runtime)

    async def copy(name: str) -> None:
        try:
            async for event in _events_of(client, name, start, positions, follow=True):
                await found.put(event)
        except WoodpeckerError as error:
            await found.put(error)

    try:
        while True:
            for name in await client.list_logs(PREFIX):
                if name not in followers or followers[name].done():
                    followers[name] = scope.background(copy(name), f"follow {name}")
            until_ms = runtime.monotonic_ms() + LIST_MS
            while (left_ms := until_ms - runtime.monotonic_ms()) > 0:
                try:
                    event = await asyncio.wait_for(found.get(), left_ms / 1000)
                except TimeoutError:
                    break
                if isinstance(event, Exception):
                    raise event
                yield event
    finally:
        await scope.close()


async def is_audited(session: Session, client: Client) -> bool:
    """Return whether the service demands a login, and so keeps an audit trail."""
    from woodpecker.app.streaming import access_of

    return bool(session.access.secret) or not (await access_of(client).load()).is_open


async def note(client: Client, what: str) -> None:
    """Who runs this command has done that."""
    from woodpecker.base.runtime.retry import with_retries
    from woodpecker.streaming.auth.audit import open_audit_log
    from woodpecker.streaming.core.access.events import Event, written

    try:
        who = f"{getpass.getuser()}@{socket.gethostname()}"
    except ImportError, KeyError, OSError:
        who = f"somebody@{socket.gethostname()}"
    event = Event(who=who, what=what, at_us=client.environment.runtime.now_us())

    async def write() -> None:
        writer = await open_audit_log(client, COMMANDS)
        try:
            await writer.append(written(event))
        finally:
            with suppress(Fenced):
                await writer.close()

    try:
        # Commands that run at the same time take this log from each other.
        await with_retries(client.environment.runtime, write, Fenced, Conflict, tries=NOTE_TRIES)
    except WoodpeckerError as error:
        typer.echo(
            f"the change was made, but could not be written to the audit trail: {error}", err=True
        )
