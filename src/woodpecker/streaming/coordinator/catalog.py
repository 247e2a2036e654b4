"""The coordinator's catalog, which holds the record of every channel in memory."""

import asyncio
import logging
import math
from bisect import bisect_left, bisect_right, insort
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from weakref import WeakValueDictionary

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.shared import SharedCall
from woodpecker.base.runtime.waves import in_waves, together
from woodpecker.errors import OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.codec.records import COORDINATOR, VCHANNELS
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.channels.catalog import CatalogVersion, ChangeList, may_store
from woodpecker.streaming.core.channels.tombstones import DOUBT_MS, demoted, is_stray
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.metadata.catalog import (
    RECORDS_AT_ONCE,
    CatalogSnapshot,
    fence,
    listed_channels,
)
from woodpecker.streaming.metadata.catalog_copy import as_channel
from woodpecker.streaming.metadata.store import Seen, Stored
from woodpecker.streaming.requests import CatalogChanges, SyncCatalog

LOAD_WAIT_MS = 5_000.0
LIST_AGAIN_MS = 60_000.0
# The snapshot's head names every record that is being written, and must fit into one value.
WRITES_AT_ONCE = 1_024

Decide = Callable[[VchannelRecord | None], VchannelRecord]

_log = logging.getLogger("woodpecker.streaming")


class ChannelCatalog:
    """Answers questions about channels from memory. Every write of their records goes through it.

    No earlier coordinator can change a record once the catalog is loaded [C170] [C171]. Those of a
    store that had no snapshot could, so the records are listed once more a minute after its
    creation. Use it on one event loop.

    Args:
        on_surprise: is called with a record that was found changed in the store.

    Attributes:
        watchers: are called with the earlier and with the later form of each record that changes.
        on_tombstone: is called with the name of each tombstone that is written or found.
        snapshot: keeps the head and the pages.
        unwritable: until when each record may be hit by a removal, on the monotonic clock [C177].
    """

    def __init__(
        self, context: CoordinatorContext, on_surprise: Callable[[VchannelRecord], None]
    ) -> None:
        self.watchers: list[Callable[[VchannelRecord], None]] = []
        self.on_tombstone: Callable[[str], None] = lambda _: None
        self.unwritable: dict[str, float] = {}
        self._context = context
        self._records = context.records
        self._runtime = context.runtime
        self._on_surprise = on_surprise
        self._channels: dict[str, VchannelRecord] = {}
        self._sorted: list[str] = []
        self._changes = ChangeList(context.epoch)
        self.snapshot = CatalogSnapshot(
            context.records, context.runtime, context.epoch, self._channels, self._replaced
        )
        self._loaded = asyncio.Event()
        self._begun_ms = context.runtime.monotonic_ms()
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._writes = asyncio.Semaphore(WRITES_AT_ONCE)
        self._in_doubt: set[str] = set()
        self._prove = SharedCall(self._check_leadership)

    @property
    def channels(self) -> Mapping[str, VchannelRecord]:
        """The records of all channels that are not deleted, by name."""
        return self._channels

    # --- loading and upkeep ---

    async def open(self) -> None:
        """Load all records, and keep trying until that succeeds."""
        backoff = Backoff(self._runtime, limit_ms=2_000.0)
        found = None
        while found is None:
            try:
                found = await self.snapshot.claim()
                found = await listed_channels(self._records) if found is None else found
            except WoodpeckerError as error:
                _log.warning("the channels cannot be loaded yet: %s", error)
                await backoff.pause()
        until_ms = self._runtime.monotonic_ms() + DOUBT_MS
        self.unwritable = dict.fromkeys(self.snapshot.inherited.removing, until_ms)
        if self.snapshot.inherited.intents:
            # The predecessor may have stored their records and not their stamp [C450].
            await self._context.stamps.stamp_if_possible()
        self._sorted = sorted(found)
        self._channels.update((name, found[name]) for name in self._sorted)
        self._changes = ChangeList(self._context.epoch, self._sorted)
        self._loaded.set()

    async def maintain(self) -> None:
        """Do what is due in the background. An idle catalog makes no request.

        Raises: Unavailable, OutcomeUnknown.
        """
        snapshot, now_ms = self.snapshot, self._runtime.monotonic_ms()
        await in_waves(self._resolve, sorted(self._in_doubt), RECORDS_AT_ONCE)
        await snapshot.save_if_due()
        if not snapshot.is_checked and now_ms >= self._begun_ms + LIST_AGAIN_MS:
            await self._list_again()
            await snapshot.note_checked()

    async def purge(self) -> None:
        """Remove the deleted channels from the whole snapshot now. Raises: Unavailable."""
        await self.wait_loaded()
        await self.snapshot.purge()

    async def _resolve(self, name: str) -> None:
        """Find out what became of a write whose outcome is unknown, and keep it from landing later."""
        async with self._turn(name):
            if name in self._in_doubt:
                if (intent := self.snapshot.intents.get(name)) is not None:
                    await self._context.stamps.check(needs_bucket=False)
                    await self._context.stamps.stamp(needs_bucket=False)
                self.snapshot.expect_tombstone()
                found = await fence(self._records, name, intent, self._copy_of(name))
                self._note_found(name, found)
                if found is not None and found.state is Life.DELETED:
                    self.on_tombstone(name)
                self._in_doubt.remove(name)
                self.snapshot.end_write(name)

    async def _list_again(self) -> None:
        found = await listed_channels(self._records)
        names = {*found, *self._channels}
        changed = sorted(name for name in names if found.get(name) != self._channels.get(name))
        await in_waves(self.load, changed, RECORDS_AT_ONCE)

    # --- answers from memory ---

    async def find(self, names: Sequence[str]) -> list[VchannelRecord]:
        """Return the records of those named channels that are active.

        Raises: Unavailable, InvalidRequest.
        """
        keys = [VCHANNELS.key(name) for name in names]
        if not await self._is_ready():
            seen = await in_waves(self._records.load, keys, RECORDS_AT_ONCE)
            return _active(sighting.record for sighting in seen)
        if not all(map(self._is_active, names)):
            # Another coordinator may have created them [C173].
            await self._prove()
        return _active(map(self._channels.get, names))

    async def confirm_all(self, prefix: str) -> None:
        """Make sure that ``under`` misses no channel with this prefix. Raises: Unavailable."""
        await self.wait_loaded()
        await self._prove()
        unsure = sorted(name for name in self._in_doubt if name.startswith(prefix))
        await in_waves(self.load, unsure, RECORDS_AT_ONCE)

    def may_have(self, name: str) -> bool:
        """Whether a channel may exist or be on its way. A successor may know more [C173]."""
        is_complete = self.is_loaded and self.snapshot.is_checked and not self._records.unreadable
        is_changing = name in self._in_doubt or name in self._turns
        return not is_complete or is_changing or name in self._channels

    def under(self, prefix: str, start_after: str = "") -> Iterator[VchannelRecord]:
        """Yield the records with a prefix, sorted by name. Do not wait while iterating."""
        names = self._sorted
        first = max(bisect_left(names, prefix), bisect_right(names, start_after))
        for at in range(first, len(names)):
            if not names[at].startswith(prefix):
                return
            yield self._channels[names[at]]

    async def sync(self, request: SyncCatalog, *, may_describe: bool = False) -> CatalogChanges:
        """Return the changes that a member's copy lacks.

        Args:
            may_describe: the coordinator may answer from memory without a fresh heartbeat.

        Raises: Unavailable.
        """
        if not await self._is_ready(may_describe=may_describe):
            return CatalogChanges(is_loading=True)
        if request.confirm or request.missing or request.epoch > self._context.epoch:
            await self._prove()
        since = CatalogVersion(request.epoch, request.since)
        changed, until = self._changes.after(since, max(request.limit, 1))
        names = dict.fromkeys(changed)
        return CatalogChanges(
            epoch=until.epoch,
            until=until.changes,
            latest=self._changes.version.changes,
            starts_empty=not self._changes.reaches(since),
            channels=[as_channel(record) for record in _active(map(self._channels.get, names))],
            removed=[name for name in names if not self._is_active(name)],
        )

    @property
    def is_loaded(self) -> bool:
        """Whether ``channels`` is complete."""
        return self._loaded.is_set()

    async def wait_loaded(self) -> None:
        """Wait a few seconds for the catalog to be loaded. Raises: Unavailable."""
        if not await self._is_loaded_within(LOAD_WAIT_MS):
            raise Unavailable("the coordinator is still loading the channels: try again")

    async def _is_loaded_within(self, wait_ms: float) -> bool:
        if not self._loaded.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_ms / 1000):
                    await self._loaded.wait()
        return self._loaded.is_set()

    async def _is_ready(self, *, may_describe: bool = False) -> bool:
        """Return whether to answer from memory. Only the first callers of a term wait for that."""
        if not (may_describe or self._context.may_decide()):
            await self._prove()
        age_ms = self._runtime.monotonic_ms() - self._begun_ms
        return await self._is_loaded_within(LOAD_WAIT_MS - age_ms)

    def _is_active(self, name: str) -> bool:
        return name in self._channels and self._channels[name].state is Life.ACTIVE

    async def _check_leadership(self) -> None:
        record = (await self._records.load(COORDINATOR)).record
        if record is None or record.epoch != self._context.epoch:
            raise self._replaced()

    def _replaced(self) -> Exception:
        self._context.on_deposed("a later coordinator has taken over the channels")
        return Unavailable("another coordinator has taken over: try again")

    # --- the records in the store ---

    async def load(self, name: str) -> Seen[VchannelRecord]:
        """Read a record or tombstone from the store. Raises: as ``StreamRecords.load``."""
        key = VCHANNELS.key(name)
        await self.wait_loaded()
        if name in self.snapshot.intents:
            await self._resolve(name)
        seen = await self._records.load(key)
        if _unless_deleted(seen.record) != self._channels.get(name):
            # Versions have no order, so only a read between two writes is known to be the newest.
            async with self._turn(name):
                seen = await self._corrected(name, await self._records.load(key))
                self._note_found(name, seen.record)
        return seen

    def _copy_of(self, name: str) -> VchannelRecord | None:
        """Return what to store if a record is missing, which only a removal explains [C177]."""
        return self._channels.get(name) if self.snapshot.head.floors.vcid else None

    async def _corrected(self, name: str, seen: Seen[VchannelRecord]) -> Seen[VchannelRecord]:
        """Undo what a replaced coordinator has done after the tombstone was gone [C176] [C177]."""
        found, floors = seen.record, self.snapshot.head.floors
        is_known = name in self._channels or name in self._in_doubt
        if found is None:
            wanted = self._copy_of(name)
        else:
            wanted = demoted(found) if not is_known and is_stray(found, floors) else None
        if wanted is None:
            return seen
        await self._context.stamps.check()
        _log.warning("the record of channel %r is corrected after a late request", name)
        stored = await self._records.change(
            VCHANNELS.key(name),
            lambda now: wanted if now is None or now == found else now,
            seen=seen,
            before_write=partial(self._begin, name),
        )
        self._in_doubt.discard(name)
        self.snapshot.end_write(name, stored.version)
        return Seen(record=stored.record, version=stored.version)

    async def create(
        self,
        new: VchannelRecord,
        seen: Seen[VchannelRecord],
        *,
        prepare: Callable[[], Awaitable[None]],
        confirm: Callable[[], Awaitable[None]],
        on_nothing_done: Callable[[], None],
    ) -> Stored[VchannelRecord] | None:
        """Create a channel through an intent, and write its record only once, as active [C174].

        Args:
            seen: its tombstone, or that there is none.
            prepare: is awaited between the intent and the record.
            confirm: is awaited meanwhile. The channel is visible once both have ended.
            on_nothing_done: is called before an error that leaves no trace of the channel.

        Returns: None if nothing was done, and the caller must write the record as CREATING.
        Raises: Unavailable: nothing was done. OutcomeUnknown, Refused: it will be finished.
        """
        name, active, stored = new.name, replace(new, state=Life.ACTIVE), None

        async def store() -> None:
            nonlocal stored
            await prepare()
            stored = await self._records.change(
                VCHANNELS.key(name), lambda now: self._unless_replaced(now, seen, active), seen=seen
            )

        async with self._turn(name), self._writes:
            is_taken = name in self._channels or name in self._in_doubt or name in self.unwritable
            if is_taken or not self.snapshot.takes_intent(new):
                return None
            try:
                await self.snapshot.intend(new)
                await together(lambda step: step(), (store, confirm))
            except BaseException as error:
                if name not in self.snapshot.intents:
                    on_nothing_done()
                    raise
                self._in_doubt.add(name)
                if isinstance(error, Unavailable | StoreRefused):
                    raise unfinished(name, error) from error
                raise
            assert stored is not None
            self._note(name, stored.record)
            self.snapshot.end_write(name, stored.version)
            return stored

    @staticmethod
    def _unless_replaced(
        now: VchannelRecord | None, seen: Seen[VchannelRecord], active: VchannelRecord
    ) -> VchannelRecord:
        if not may_store(now, seen.record, active):
            raise Unavailable(f"the record of channel {active.name!r} was changed meanwhile")
        return active

    @asynccontextmanager
    async def undisturbed(self, names: Iterable[str]) -> AsyncIterator[list[str]]:
        """Yield those names that have no channel and no write, and keep it so meanwhile."""
        async with AsyncExitStack() as turns:
            held = []
            for name in names:
                if not (turn := self._turn(name)).locked():
                    await turns.enter_async_context(turn)
                    if name not in self._channels and name not in self._in_doubt:
                        held.append(name)
            yield held

    async def change(
        self, name: str, decide: Decide, *, seen: Seen[VchannelRecord] | None = None
    ) -> Stored[VchannelRecord]:
        """Change a record in the store and in memory. See ``StreamRecords.change``."""
        is_own_write = False

        def watched(before: VchannelRecord | None) -> VchannelRecord:
            nonlocal is_own_write
            if name in self.snapshot.intents:
                raise Unavailable(f"channel {name!r} is still being created: try again")
            after = decide(before or self._copy_of(name))
            is_own_write = after != before
            if is_own_write and after.state is Life.DELETED:
                self.snapshot.expect_tombstone()
            return after

        await self.wait_loaded()
        async with self._turn(name), self._writes:
            # If a repeat of the operation came first, a write at the old version could only fail.
            if seen is not None and _unless_deleted(seen.record) != self._channels.get(name):
                seen = None
            stored = await self._records.change(
                VCHANNELS.key(name), watched, seen=seen, before_write=partial(self._begin, name)
            )
            if seen is None or stored.version != seen.version:
                self._note(name, stored.record)
            if is_own_write:
                self._in_doubt.remove(name)
                self.snapshot.end_write(name, stored.version)
                if stored.record.state is Life.DELETED:
                    self.on_tombstone(name)
            return stored

    async def _begin(self, name: str, version: str | None) -> None:
        if (left_ms := self.unwritable.get(name, 0) - self._runtime.monotonic_ms()) > 0:
            raise Unavailable(
                f"the record of the deleted channel {name!r} may still be being removed: use "
                f"another name, or try again in {math.ceil(left_ms / 60_000)} min"
            )
        try:
            await self.snapshot.begin_write(name, version)
        except BaseException:
            if name not in self._in_doubt:
                self.snapshot.end_write(name)
            raise
        self._in_doubt.add(name)

    def _turn(self, name: str) -> asyncio.Lock:
        return self._turns.setdefault(name, asyncio.Lock())

    def _note_found(self, name: str, record: VchannelRecord | None) -> None:
        if self._note(name, record) and record is not None:
            self._on_surprise(record)

    def _note(self, name: str, stored: VchannelRecord | None) -> bool:
        """Put a record into memory, and return whether that has changed anything."""
        before, after = self._channels.get(name), _unless_deleted(stored)
        if after == before:
            return False
        if after is None:
            del self._channels[name]
            del self._sorted[bisect_left(self._sorted, name)]
        else:
            self._channels[name] = after
            if before is None:
                insort(self._sorted, name)
        self.snapshot.note_change(name)
        if _active((before, after)):
            self._changes.add(name, self._sorted)
        for record in filter(None, (before, after)):
            for watcher in self.watchers:
                watcher(record)
        return True


def unfinished(name: str, error: Exception) -> OutcomeUnknown:
    """Return the error for a failure after the deciding write."""
    return OutcomeUnknown(
        f"channel {name!r}: the change has begun and will be finished later: {error}"
    )


def _unless_deleted(record: VchannelRecord | None) -> VchannelRecord | None:
    return None if record is None or record.state is Life.DELETED else record


def _active(records: Iterable[VchannelRecord | None]) -> list[VchannelRecord]:
    return [record for record in records if record is not None and record.state is Life.ACTIVE]
