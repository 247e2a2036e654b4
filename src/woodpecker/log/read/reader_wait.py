"""Waits at the tail for new blocks or for a change of the manifest.

A bucket cannot notify, and bills every poll. An idle reader therefore polls one thing at its longest
pause: the next block if the open segment is in the bucket, and otherwise the manifest. The end mark
in place of that block tells it when the manifest is about to change.
"""

import asyncio

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.segments.base import BlockSource, Next, PolledSource

FIRST_PAUSE_MS = 20.0
GROWTH = 1.5
# A manifest that is not being polled is still read again, because a notification may be lost and
# a trim leaves no mark. The interval grows from the first value to so many of the longest pause.
FIRST_LOOK_MS = 1_000.0
PAUSES_PER_LOOK = 4
WATCH_MS = 60_000


class TailWait:
    """Waits at the tail for one reader, and owns the tasks that watch for changes."""

    def __init__(self, env: Environment, name: str, log_id: str, max_pause_ms: float) -> None:
        self._env = env
        self._key = keys.manifest(name)
        self._log_id = log_id
        self._max_pause_ms = max_pause_ms
        self._wake = asyncio.Event()
        self._hub_event = env.hub.changed(log_id)
        self._version: str | None = None
        self._looked_ms = 0.0
        self._look_ms = FIRST_LOOK_MS
        self._manifest_pause_ms = self._block_pause_ms = self._first_pause_ms()
        self._poll_at_ms = 0.0
        self._polled: tuple[object, Next] | None = None  # the last poll's source and result
        self._checked: tuple[BlockSource | None, PolledSource | None] = None, None
        self._moved = False
        self._has_store_woken = False
        # The store has woken this reader for nothing, which shows that it cannot notify.
        self._must_poll_manifest = False
        self._is_counted = False
        self._scope = Scope(env.runtime)
        self._watches: list[asyncio.Task[None]] = []

    def before_look(self) -> None:
        """Start tracking changes. Call this just before reading the manifest."""
        if self._hub_event.is_set():
            self._hurry()
        self._hub_event = self._env.hub.changed(self._log_id)
        if not self._is_counted:
            self._is_counted = True
            self._env.hub.count_reader(self._log_id, +1)

    async def looked(self, version: str | None) -> None:
        """Record that the manifest was read at ``version``."""
        if version == self._version:
            self._must_poll_manifest |= self._has_store_woken
            self._manifest_pause_ms = self._grown(self._manifest_pause_ms)
            self._look_ms *= GROWTH
        else:
            self._must_poll_manifest = False
            self._look_ms = FIRST_LOOK_MS
            self._hurry()
        self._look_ms = min(self._look_ms, PAUSES_PER_LOOK * self._max_pause_ms)
        self._looked_ms = self._env.runtime.monotonic_ms()
        self._version = version
        await self._stop_watching()
        self._moved = self._has_store_woken = False

    def has_nothing_new(self, source: BlockSource) -> bool:
        """Whether a poll has found no block in ``source``, so that reading it would be wasted."""
        polled = self._polled
        if polled is None or polled[0] is not source or polled[1] is Next.BLOCK:
            return False
        return self._to_poll(source) is not None

    async def wait(self, source: BlockSource | None, seq: int) -> bool:
        """Wait until ``source`` may show more than ``seq``, or the manifest has to be read again.

        Returns: whether the manifest must be read again.
        Raises: what the source raises.
        """
        is_polled = self._to_poll(source) is not None
        is_at_mark = is_polled and self._polled == (source, Next.END_MARK)
        interval_ms = self._look_ms
        if self._must_poll_manifest and (is_at_mark or not is_polled):
            interval_ms = self._manifest_pause_ms
        left_ms = self._looked_ms + interval_ms - self._env.runtime.monotonic_ms()
        if left_ms <= 0 or self._moved:
            return True
        if not self._watches:
            self._watches = [self._scope.background(self._watch_hub(self._hub_event), "watch hub")]
            if not self._must_poll_manifest:
                self._watches.append(
                    self._scope.background(self._watch_store(self._version), "watch manifest")
                )
        self._wake.clear()
        waiting = self._wait_source(None if is_at_mark else source, seq, left_ms)
        task = self._scope.task(waiting, "wait for the tail")
        try:
            await self._wake.wait()
        finally:
            task.cancel()
            outcome = (await asyncio.gather(task, return_exceptions=True))[0]
        if isinstance(outcome, Exception):
            raise outcome
        return self._moved

    async def close(self) -> None:
        """Stop all watching."""
        if self._is_counted:
            self._is_counted = False
            self._env.hub.count_reader(self._log_id, -1)
        await self._stop_watching()

    async def _wait_source(self, source: BlockSource | None, seq: int, left_ms: float) -> None:
        try:
            if source is None:
                await self._env.runtime.sleep_ms(left_ms)
                self._moved = True
            elif (polled := self._to_poll(source)) is not None:
                await self._poll(polled, left_ms)
            else:
                await source.wait_visible(seq, max(1, int(left_ms)))
        finally:
            self._wake.set()

    def _to_poll(self, source: BlockSource | None) -> PolledSource | None:
        # Checking a protocol is too slow to repeat for every block.
        if source is not self._checked[0]:
            self._checked = source, source if isinstance(source, PolledSource) else None
        polled = self._checked[1]
        return polled if polled is not None and polled.must_be_polled else None

    async def _poll(self, source: PolledSource, left_ms: float) -> None:
        """Poll until something follows, or the manifest is due. The pause outlasts the call."""
        runtime = self._env.runtime
        until_ms = runtime.monotonic_ms() + left_ms
        # The reader has just read all that there is.
        self._polled = source, Next.NOTHING
        while self._poll_at_ms < until_ms:
            await runtime.sleep_ms(max(0.0, self._poll_at_ms - runtime.monotonic_ms()))
            found = await source.poll()
            if found is not Next.NOTHING:
                self._hurry()
                self._polled = source, found
                self._moved |= found is Next.END_MARK
                return
            self._poll_at_ms = runtime.monotonic_ms() + self._block_pause_ms
            self._block_pause_ms = self._grown(self._block_pause_ms)
        await runtime.sleep_ms(max(0.0, until_ms - runtime.monotonic_ms()))
        self._moved = True

    def _hurry(self) -> None:
        """Begin with short pauses again, because something has happened."""
        self._manifest_pause_ms = self._block_pause_ms = self._first_pause_ms()
        self._poll_at_ms, self._polled = 0.0, None

    def _first_pause_ms(self) -> float:
        return min(FIRST_PAUSE_MS, self._max_pause_ms)

    def _grown(self, pause_ms: float) -> float:
        return min(GROWTH * pause_ms, self._max_pause_ms)

    async def _watch_hub(self, event: asyncio.Event) -> None:
        await event.wait()
        self._move()

    async def _watch_store(self, version: str | None) -> None:
        try:
            await self._env.catalog.store.wait_change(self._key, version, WATCH_MS)
        except WoodpeckerError:
            return  # the next look at the manifest reports it
        self._has_store_woken = True
        self._move()

    def _move(self) -> None:
        self._moved = True
        self._wake.set()

    async def _stop_watching(self) -> None:
        watches, self._watches = self._watches, []
        await cancel_and_wait(*watches)
