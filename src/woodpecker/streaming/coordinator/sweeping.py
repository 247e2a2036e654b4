"""Removes what deleted channels leave. ``core/channels/tombstones.py`` has the rules."""

import heapq
from collections.abc import Callable, Sequence
from contextlib import suppress

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Conflict, Corrupt, InvalidRequest
from woodpecker.log.metadata.base import ANY_VERSION
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.channels import tombstones
from woodpecker.streaming.core.channels.tombstones import DOUBT_MS, KEEP_MS
from woodpecker.streaming.core.features import FORGOTTEN_TOMBSTONES
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.metadata.store import Seen

SWEEP_MS = 60_000.0
REMOVED_TOGETHER = 256
REQUESTS_AT_ONCE = 32
LISTED_TOGETHER = 1_000
# Further tombstones are found by a listing, of which one begins in each ``KEEP_MS``.
MOST_WAITING = 100_000


class Sweeper:
    """Purges the snapshot after deletions, and removes tombstones. Use it on one event loop.

    It lists the records only if it has inherited tombstones, or has had too many to remember.

    Args:
        level: returns the feature level as far as it is known.
        last_epoch: returns the highest leader epoch that a deleted channel may have had.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        catalog: ChannelCatalog,
        *,
        level: Callable[[], int],
        last_epoch: Callable[[VchannelRecord], int],
    ) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._stamps = context.stamps
        self._catalog = catalog
        self._level = level
        self._last_epoch = last_epoch
        self._due_ms: dict[str, float] = {}  # by name, on the monotonic clock
        self._queue: list[tuple[float, str]] = []
        self._has_unknown = False  # whether the next listing may find further tombstones
        self._list_after: str | None = None  # where the running listing continues
        self._list_ms = 0.0  # when the next one may begin
        self._must_purge = False
        self._removes_blindly = False  # the store has no conditional removal
        # This also lets the repeats of a predecessor's requests arrive, whatever its clock said.
        self._next_ms = self._runtime.monotonic_ms() + SWEEP_MS
        catalog.on_tombstone = self._add

    def begin(self) -> None:
        """Take note of the loaded catalog."""
        if not self._catalog.snapshot.head.is_swept:
            self._has_unknown = self._must_purge = True
        self._list_ms = self._runtime.monotonic_ms()

    @property
    def waiting(self) -> int:
        """The number of known tombstones."""
        return len(self._due_ms)

    @property
    def is_due(self) -> bool:
        """Whether ``sweep`` should run."""
        return self._runtime.monotonic_ms() >= self._next_ms

    def _add(self, name: str) -> None:
        self._must_purge = True
        self._add_found(name, KEEP_MS)

    def _add_found(self, name: str, left_ms: float) -> None:
        # Those that are due go before the next page is listed.
        if name in self._due_ms or len(self._due_ms) < MOST_WAITING or not left_ms:
            self._wait(name, left_ms)
        else:
            self._has_unknown = True

    def _wait(self, name: str, left_ms: float) -> None:
        due_ms = self._runtime.monotonic_ms() + left_ms
        if name not in self._due_ms:
            heapq.heappush(self._queue, (due_ms, name))
        self._due_ms[name] = due_ms

    async def sweep(self) -> None:
        """Do what is due. Without tombstones, it makes no request. Raises: WoodpeckerError."""
        catalog, now_ms = self._catalog, self._runtime.monotonic_ms()
        self._next_ms = now_ms + SWEEP_MS
        await self._purge()
        if self._level() < FORGOTTEN_TOMBSTONES or not catalog.snapshot.is_checked:
            return
        catalog.unwritable = {name: at for name, at in catalog.unwritable.items() if at > now_ms}
        if self._has_unknown and self._list_after is None and now_ms >= self._list_ms:
            self._has_unknown, self._list_after, self._list_ms = False, "", now_ms + KEEP_MS
        while len(catalog.unwritable) < REMOVED_TOGETHER:
            if names := self._take(self._runtime.monotonic_ms()):
                await self._remove(names)
            elif self._list_after is not None:
                await self._list_more(self._list_after)
            else:
                break
        head = catalog.snapshot.head
        if set(head.removing) != catalog.unwritable.keys():
            await catalog.snapshot.note_removals(head.floors, catalog.unwritable)
        if not (self._due_ms or self._has_unknown or head.is_swept) and self._list_after is None:
            self._due_ms = {}  # a dictionary does not shrink by itself
            if not catalog.snapshot.is_writing:
                await catalog.snapshot.note_swept()

    async def _purge(self) -> None:
        if self._must_purge:
            self._must_purge = False
            try:
                await self._catalog.purge()
            except BaseException:
                self._must_purge = True
                raise

    async def _list_more(self, after: str) -> None:
        page = await self._records.store.list(
            VCHANNELS.prefix, start_after=after, limit=LISTED_TOGETHER
        )
        now_ms, whole = self._runtime.now_us() // 1000, []
        for item in page:
            # A record that cannot be read is left to a repair.
            with suppress(Corrupt, InvalidRequest):
                record = codec.decode(item.value, VchannelRecord, where=item.key)
                if record.state is not Life.DELETED:
                    continue
                if record.name not in self._due_ms:
                    self._add_found(record.name, tombstones.time_left_ms(record, now_ms))
                if not tombstones.is_bare(record):
                    whole.append(record)
        await in_pool(self._strip, whole, REQUESTS_AT_ONCE)
        self._list_after = page[-1].key if len(page) == LISTED_TOGETHER else None

    async def _strip(self, old: VchannelRecord) -> None:
        """Take the attributes out of an earlier version's tombstone."""
        bare = tombstones.tombstone_of(old, self._runtime.now_us() // 1000)
        await self._catalog.change(old.name, lambda now: bare if now in (old, None) else now)

    def _take(self, now_ms: float) -> list[str]:
        """Return some names whose time has come. Each is due again in the next sweep."""
        names: list[str] = []
        while self._queue and self._queue[0][0] <= now_ms and len(names) < REMOVED_TOGETHER:
            _, name = heapq.heappop(self._queue)
            # It may have been deleted once more since it was queued.
            if (due_ms := self._due_ms[name]) <= now_ms:
                names.append(name)
            else:
                heapq.heappush(self._queue, (due_ms, name))
        return names

    async def _remove(self, names: Sequence[str]) -> None:
        catalog, done = self._catalog, set[str]()
        before = {name: self._due_ms[name] for name in names}
        try:
            async with catalog.undisturbed(names) as free:
                held = [name for name in free if self._due_ms[name] == before[name]]
                seen = await in_pool(self._read, held, REQUESTS_AT_ONCE)
                found = {one.record.name: one for one in seen if one and one.record}
                stay = await self._remove_all(found) if found else ()
                done.update(held, (name for name in names if name in catalog.channels))
                done.difference_update(stay)
        finally:
            for name in names:
                if name in done and self._due_ms[name] == before[name]:
                    del self._due_ms[name]
                else:
                    again_ms = self._runtime.monotonic_ms() + SWEEP_MS
                    heapq.heappush(self._queue, (max(self._due_ms[name], again_ms), name))

    async def _read(self, name: str) -> Seen[VchannelRecord] | None:
        """Return the tombstone with this name, if there is one."""
        with suppress(Corrupt, InvalidRequest):
            seen = await self._records.load(VCHANNELS.key(name))
            if seen.record is not None and seen.record.state is Life.DELETED:
                return seen
        return None

    async def _remove_all(self, found: dict[str, Seen[VchannelRecord]]) -> set[str]:
        """Remove tombstones that nobody can write meanwhile, and return those that must stay."""
        catalog, snapshot = self._catalog, self._catalog.snapshot
        await self._stamps.check()
        records = [seen.record for seen in found.values() if seen.record is not None]
        ends = [(record.vcid, self._last_epoch(record)) for record in records]
        if not all(record.vcid for record in records):
            # A placeholder stands for a write whose vcid is unknown.
            counters = (await self._records.load(codec.COUNTERS)).record
            ends.append((0 if counters is None else counters.next_vcid - 1, 0))
        floors = tombstones.raised(snapshot.head.floors, ends)
        blind = found.keys() if self._removes_blindly else set()
        listed = await snapshot.note_removals(floors, {*catalog.unwritable, *blind})
        stay = {name for name in found if name in listed}
        self._must_purge |= bool(stay)

        async def remove(name: str) -> bool:
            version = found[name].version
            assert version is not None
            with suppress(Conflict):
                expect = ANY_VERSION if blind else version
                return await self._records.remove(VCHANNELS.key(name), expect=expect)
            stay.add(name)
            return True

        names = sorted(found.keys() - stay)
        doubted = names if blind else []
        try:
            results = await in_pool(remove, names, REQUESTS_AT_ONCE)
        except BaseException:
            until_ms = self._runtime.monotonic_ms() + DOUBT_MS
            catalog.unwritable |= dict.fromkeys(doubted, until_ms)
            raise
        if all(results) or blind:
            return stay
        self._removes_blindly = True
        return await self._remove_all(found)
