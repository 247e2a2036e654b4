"""The audit log: who was refused what, and who created, deleted, granted or moved something.

A log has only one writer, so each member writes its own, and ``woodpecker audit`` reads them
together. Nothing is recorded while the service is open to everyone.
"""

import asyncio
import logging
from collections import deque
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.errors import AlreadyExists, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.write.writer import LogWriter
from woodpecker.observability.refusals import Seldom
from woodpecker.streaming.core.access.events import Event, written

PREFIX = "audit."
KEPT_S = 90 * 24 * 3600
MOST = 10_000  # events that may be queued
CLOSE_S = 5.0

_log = logging.getLogger("woodpecker.access")


async def open_audit_log(client: Client, name: str) -> LogWriter:
    """Open the audit log of the writer ``name``, creating it or taking it over.

    Raises: WoodpeckerError.
    """
    try:
        log = await client.create_log(PREFIX + name, retention_age_s=KEPT_S)
    except AlreadyExists:
        # An operator may have chosen a shorter retention.
        log = await client.open_log(PREFIX + name)
    return await log.open_writer()


class AuditLog:
    """Writes the audit events of one member in the background. Use it on one event loop.

    ``add`` never waits, so an operation takes place even if its event cannot be written. While the
    store is unreachable, up to ``MOST`` events wait in memory, and further ones are only counted.
    """

    def __init__(self, client: Client, runtime: Runtime, name: str) -> None:
        self._client = client
        self._runtime = runtime
        self._name = name
        self._waiting: deque[Event] = deque()
        self._lost = 0
        self._seldom = Seldom(runtime)
        self._scope = Scope(runtime)
        self._task: asyncio.Task[None] | None = None
        self._writer: LogWriter | None = None
        self._is_closed = False

    def add(self, event: Event) -> None:
        """Queue an event. After ``close``, it goes to the log output of the process instead.

        A refusal that repeats is recorded only now and then, with a count.
        """
        if event.refused:
            count = self._seldom.add(event.host or event.who, event)
            if not count:
                return
            event = replace(event, count=count)
        if self._is_closed:
            _log.warning("the audit trail is closed, so this event was not recorded: %r", event)
            return
        if len(self._waiting) >= MOST:
            self._lost += 1
            return
        self._waiting.append(replace(event, at_us=self._runtime.now_us()))
        if self._task is None or self._task.done():
            self._task = self._scope.loop(self._write, "write the audit trail")

    async def close(self) -> None:
        """Write the queued events, waiting at most ``CLOSE_S`` for them, and close the log."""
        if self._task is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_S):
                    await share_of(self._task)
        self._is_closed = True
        await self._scope.close()
        if self._writer is not None:
            await self._writer.close()

    async def _write(self) -> None:
        backoff = Backoff(self._runtime)
        while self._waiting or self._lost:
            try:
                if self._writer is None:
                    self._writer = await open_audit_log(self._client, self._name)
                if self._lost:
                    lost, self._lost = self._lost, 0
                    text = "events were not written: there were too many"
                    self._waiting.append(
                        Event(who=self._name, what=text, count=lost, at_us=self._runtime.now_us())
                    )
                events = list(self._waiting)
                await self._writer.append_many([written(event) for event in events])
                for _ in events:
                    self._waiting.popleft()
                backoff.failures = 0
            except WoodpeckerError as error:
                if backoff.failures == 0:
                    _log.warning("the audit trail cannot be written yet: %s", error)
                if self._writer is not None:
                    writer, self._writer = self._writer, None
                    await asyncio.gather(writer.close(), return_exceptions=True)
                await backoff.pause()
