"""Sends the heartbeats that standbys ask of a client's writers, by the rules of ``log/rules/standby.py``.

None of this is on the path of an append.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import together
from woodpecker.errors import Closed, WoodpeckerError
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.standbys import StandbyRecords, Stored
from woodpecker.log.rules import standby
from woodpecker.log.rules.commands import Ownership

RETRY_MS = 500
GOODBYE_S = 3.0

_log = logging.getLogger("woodpecker.standby")


class CallListener:
    """Polls the store's call record once for all writers of a client, while it has any.

    The first read comes after a full interval, so a short-lived writer causes no request.
    """

    def __init__(self, catalog: Catalog, runtime: Runtime) -> None:
        self.runtime = runtime
        self._catalog = catalog
        self._senders: dict[HeartbeatSender, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._scope = Scope(runtime)
        self._task: asyncio.Task[None] | None = None

    @property
    def records(self) -> StandbyRecords:
        """The store's records of standbys."""
        return StandbyRecords(self._catalog.store, self.runtime)

    def add(self, sender: HeartbeatSender) -> None:
        """Listen on behalf of one more writer."""
        self._senders[sender] = None
        if self._timer is None and self._task is None:
            self._schedule(standby.LISTEN_MS)

    async def remove(self, sender: HeartbeatSender) -> None:
        """Stop listening on behalf of a writer."""
        self._senders.pop(sender, None)
        if not self._senders:
            if self._timer is not None:
                self._timer.cancel()
            self._task = self._timer = None
            await self._scope.clear()

    async def close(self) -> None:
        """Stop the heartbeats of the writers that were left open."""
        await together(HeartbeatSender.stop, list(self._senders))

    def _schedule(self, delay_ms: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self._wake)

    def _wake(self) -> None:
        self._timer = None
        self._task = self._scope.loop(self._listen, "listen for standbys")

    async def _listen(self) -> None:
        delay_ms = standby.LISTEN_MS
        try:
            await self._answer_calls()
        except Closed:
            self._senders.clear()
        except WoodpeckerError as error:
            _log.debug("cannot check for standbys: %s", error)
            delay_ms = standby.LOOK_MS
        self._task = None
        if self._senders:
            self._schedule(delay_ms)

    async def _answer_calls(self) -> None:
        # A writer that has failed may never be closed.
        self._senders = {
            sender: None for sender in self._senders if sender.is_sending or sender.is_alive()
        }
        quiet = [sender for sender in self._senders if not sender.is_sending]
        if not quiet:
            return
        call = await self.records.last_call()
        due = [sender for sender in quiet if sender.last_call != call]
        found = await self.records.load_many(dict.fromkeys(sender.log_id for sender in due))
        for sender in due:
            sender.last_call = call
            if sender in self._senders and standby.is_asked(found[sender.log_id], sender.epoch):
                sender.send()


class HeartbeatSender:
    """Sends the heartbeats of one writer, from the moment at which it has raised the epoch.

    Attributes:
        is_alive: tells whether the writer can still append.
        last_call: the version of the call record after which its own record was last read.
    """

    def __init__(self, listener: CallListener, name: str, *, was_standby: bool) -> None:
        self.log_id = ""
        self.epoch = 0
        self.is_alive: Callable[[], bool] = lambda: True
        self.last_call: str | None = None
        self._listener = listener
        self._name = name
        self._was_standby = was_standby
        # It stays set when it has ended, because a standby may still read this writer's record.
        self._scope = Scope(listener.runtime)
        self._task: asyncio.Task[None] | None = None

    @property
    def is_sending(self) -> bool:
        """Whether heartbeats are being sent."""
        return self._task is not None and not self._task.done()

    def start(self, owner: Ownership) -> None:
        """Begin to answer standbys."""
        self.log_id, self.epoch = owner.log_id, owner.epoch
        self._listener.add(self)
        if self._was_standby:
            self.send()

    def send(self) -> None:
        """Send heartbeats for as long as they are asked for."""
        self._task = self._scope.loop(self._send, f"log {self._name}: heartbeats")

    async def stop(self) -> None:
        """Stop for good. If a standby may be waiting, tell it that the writer is gone."""
        try:
            await self._listener.remove(self)
        finally:
            task, self._task = self._task, None
            await self._scope.clear()
        if task is not None:
            await self._say_goodbye()

    async def _send(self) -> None:
        runtime, records = self._listener.runtime, self._listener.records
        beat = partial(standby.beat, epoch=self.epoch)
        seen: Stored | None = None
        has_warned = False
        while self.is_alive():
            due_ms = runtime.monotonic_ms() + standby.BEAT_MS
            try:
                seen = await records.change(self.log_id, beat, seen)
            except Closed:
                return
            except WoodpeckerError as error:
                if not has_warned:
                    _log.warning(
                        "log %s: a heartbeat failed, so a standby may take over: %s",
                        self._name, error,
                    )  # fmt: skip
                seen, has_warned, due_ms = None, True, runtime.monotonic_ms() + RETRY_MS
            else:
                if not standby.is_asked(seen[0], self.epoch):
                    return
                has_warned = False
            await runtime.sleep_ms(max(0.0, due_ms - runtime.monotonic_ms()))
        await self._say_goodbye()

    async def _say_goodbye(self) -> None:
        # Without it, a standby only takes a few seconds longer.
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(GOODBYE_S):
                close = partial(standby.close, epoch=self.epoch)
                await self._listener.records.change(self.log_id, close)
