"""Where a pause of a channel went: who led and who owned the channel when, as the store's records say."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import woodpecker as wp
from woodpecker.errors import WoodpeckerError
from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.streaming.codec.records import COORDINATOR, PCHANNELS, VCHANNELS
from woodpecker.streaming.core.records import Assignment
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import SLOW_TTL_MS

LOOK_S = 0.2
PAUSE_S, SECOND_LEADER_PAUSE_S = 10.0, 45.0


class Change(NamedTuple):
    """A record was seen to change. ``number``: its epoch or term."""

    at_s: float
    number: int


class Pause(NamedTuple):
    """Between two acknowledgements of one channel."""

    begins_s: float
    ends_s: float

    @property
    def length_s(self) -> float:
        """How long it was."""
        return self.ends_s - self.begins_s


class Watch:
    """Follows the records of the loaded channels. ``run`` until cancelled."""

    def __init__(self, store: str, metadata: str | None, channels: Sequence[str]) -> None:
        self._store = store
        self._metadata = metadata
        self._channels = channels
        self._led: list[Change] = []
        self._named: dict[str, list[Change]] = {name: [] for name in channels}
        self._served: dict[str, list[Change]] = {name: [] for name in channels}

    async def run(self) -> None:
        """Look, again and again."""
        async with wp.connect(self._store, metadata=self._metadata, background=False) as client:
            records = StreamRecords(client.environment.catalog.store, SystemRuntime())
            while True:
                with suppress(WoodpeckerError):  # the store has a bad moment: the next look tells
                    await self._look(records)
                await asyncio.sleep(LOOK_S)

    async def _look(self, records: StreamRecords) -> None:
        leader = (await records.load(COORDINATOR)).record
        if leader is not None:
            _note(self._led, leader.epoch)
        for name in self._channels:
            channel = (await records.load(VCHANNELS.key(name))).record
            if channel is None:
                continue
            owned = (await records.load(PCHANNELS.key(channel.pchannel))).record
            if owned is not None:
                _note(self._named[name], owned.term)
                if owned.state is Assignment.ASSIGNED:
                    _note(self._served[name], owned.term)

    def limit_s(self, killed_s: float) -> float:
        """How long a channel may pause: longer if the kill hit a leader that had led for less than a session."""
        elections = [each.at_s - killed_s for each in self._led[1:]]
        was_new = any(-SLOW_TTL_MS / 1000 <= at_s < 0 for at_s in elections)
        return SECOND_LEADER_PAUSE_S if was_new and elections[-1] >= 0 else PAUSE_S

    def told(self, name: str, pause: Pause, killed_s: float) -> str:
        """The parts of a pause of the channel ``name``, in seconds. One that begins late is no one's death, but a move."""
        steps = (
            ("until another member led", self._led),
            ("until another owner was named", self._named[name]),
            ("until it served", self._served[name]),
        )
        at_s, parts = pause.begins_s, [f"begins {pause.begins_s - killed_s:.1f} after it"]
        for what, changes in steps:
            found = [each.at_s for each in changes[1:] if at_s <= each.at_s <= pause.ends_s]
            if found:
                parts.append(f"{found[0] - at_s:.1f} {what}")
                at_s = found[0]
        parts.append(f"{pause.ends_s - at_s:.1f} until a message was acknowledged")
        return ", ".join(parts)


def _note(changes: list[Change], number: int) -> None:
    if not changes or changes[-1].number != number:
        changes.append(Change(time.monotonic(), number))
