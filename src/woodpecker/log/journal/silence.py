"""Notices that the writer of an open segment has fallen silent, and makes its entries readable.

The rules are in ``log/rules/silent_writers.py``. Only logs that were written lately are examined, so an
idle log costs neither time nor requests.
"""

import asyncio
import logging

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import delay_ms
from woodpecker.base.runtime.scope import Scope
from woodpecker.log.environment import Environment
from woodpecker.log.journal.base import Holder, held_copy
from woodpecker.log.rules import silent_writers as rules
from woodpecker.log.rules.keeping import ensemble_index
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.segments.base import ConfirmsBlocks, SegmentRef
from woodpecker.observability.names import Counter

ROUNDS_AT_ONCE = 64
PAUSE_LIMIT_MS = 300_000.0  # between two rounds of questions about one segment

_log = logging.getLogger("woodpecker.logstore")


@dataclass(slots=True)
class _Unsettled:
    """A log whose replicas may not agree on its last blocks."""

    rounds: int = 0
    next_ms: float = 0.0


class SilenceWatch:
    """Watches the open segments of one node. Each table has at most one item per log on the node."""

    def __init__(self, env: Environment, holder: Holder) -> None:
        self._env = env
        self._holder = holder
        self._open: dict[str, Manifest] = {}  # by name, with only the OPEN segment
        self._unsettled: dict[str, _Unsettled] = {}
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._has_room = asyncio.Event()
        self._scope = Scope(env.runtime)

    def start(self) -> None:
        """Start watching."""
        self._scope.loop(self._run, "keeper of silent logs")

    async def stop(self) -> None:
        """Stop at once."""
        await self._scope.clear()

    def learn(self, manifest: Manifest) -> None:
        """Take the log's open segment from a manifest that has just been read."""
        name, segment = manifest.name, manifest.open_segment
        known = self._open.get(name)
        if segment is None or ensemble_index(self._holder.identity, segment) is None:
            self._open.pop(name, None)
            self._unsettled.pop(name, None)
        elif known is None or (known.log_id, known.open_segment) != (manifest.log_id, segment):
            self._open[name] = Manifest(
                name=name, log_id=manifest.log_id, created_at_ms=manifest.created_at_ms,
                storages=manifest.storages, segments=(segment,),
            )  # fmt: skip
            self._unsettled[name] = _Unsettled()

    async def _run(self) -> None:
        while True:
            await self._env.runtime.sleep_ms(rules.QUIET_MS / 2)
            written = self._holder.take_written() & self._open.keys()
            self._unsettled.update((name, _Unsettled()) for name in sorted(written))
            for name in [name for name in self._unsettled if name not in written]:
                if len(self._asking) == ROUNDS_AT_ONCE:
                    self._has_room.clear()
                    await self._has_room.wait()
                if self._is_due(name):
                    work = self._ask(self._open[name], self._unsettled[name])
                    self._asking[name] = self._scope.background(work, f"keeper asks about {name}")

    def _is_due(self, name: str) -> bool:
        state = self._unsettled.get(name)
        if state is None or name in self._asking:
            return False
        if state.rounds:
            return self._env.runtime.monotonic_ms() >= state.next_ms
        manifest = self._open[name]
        held = held_copy(self._holder, manifest.log_id, manifest.segments[0].id)
        if held is None:
            del self._unsettled[name]  # its first block brings it back
            return False
        return held.idle_ms >= (rules.QUIET_MS if held.has_unconfirmed else rules.LONG_QUIET_MS)

    async def _ask(self, manifest: Manifest, state: _Unsettled) -> None:
        name, segment, runtime = manifest.name, manifest.segments[0], self._env.runtime
        is_settled = False
        try:
            store = self._env.store_of(manifest, segment)
            ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=name)
            is_settled = not isinstance(store, ConfirmsBlocks) or await store.confirm_stored(ref)
        except Exception:  # noqa: BLE001  a bug must not end the work for all other logs
            _log.exception("the last entries of log %s could not be confirmed", name)
            self._env.observer.count(Counter.BACKGROUND_ERRORS, job="bug")
        finally:
            del self._asking[name]
            self._has_room.set()
        state.rounds += 1
        state.next_ms = runtime.monotonic_ms() + delay_ms(
            state.rounds, runtime.random(), first_ms=rules.QUIET_MS, limit_ms=PAUSE_LIMIT_MS
        )
        # A replica that stays away for longer asks by itself when it starts again.
        if (is_settled or state.rounds == rules.MOST_ROUNDS) and self._unsettled.get(name) is state:
            del self._unsettled[name]
