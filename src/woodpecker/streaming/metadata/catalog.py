"""Reads and writes the snapshot of all channel records. ``core/channels/catalog.py`` has the rules.

The snapshot consists of pages, and of a head that says which version of each page is valid. It is
only a shortcut: if any part is missing or damaged, the records are listed instead.
"""

import logging
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import count

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.shared import SharedCall
from woodpecker.base.runtime.waves import in_waves
from woodpecker.errors import Conflict, Corrupt, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.codec.records import (
    CATALOG,
    CATALOG_HEAD,
    MAX_RECORD_BYTES,
    VCHANNELS,
    Key,
    catalog_page,
    name_of,
    size_of,
)
from woodpecker.streaming.core.channels import catalog
from woodpecker.streaming.core.records import CatalogHead, CatalogPage, Floors, Life, VchannelRecord
from woodpecker.streaming.metadata.store import Seen, StreamRecords

PAGE_CHANNELS = 512
# A larger record is only named in its page, so that a full page always fits into one value.
INLINE_BYTES = MAX_RECORD_BYTES // PAGE_CHANNELS - 8
SAVE_AFTER_CHANGES = 64
# With these, the names of all writes that are under way must fit into the head.
MOST_INTENTS = 256
PAGES_AT_ONCE = 32
RECORDS_AT_ONCE = 128

Records = dict[str, VchannelRecord]

_PAGE = re.compile(re.escape(CATALOG) + r"[0-9]+\.[01]")
_log = logging.getLogger("woodpecker.streaming")


async def stored_channels(records: StreamRecords, wanted: Iterable[str] = ()) -> Records | None:
    """Read the records of all channels without a coordinator, or return None if they must be listed.

    The result has the tombstones of recent deletions and of the names in ``wanted``, but no others.

    Raises: Unavailable. Corrupt: a channel would be missing, because its record is damaged.
    """
    head = (await _load_or_skip(records, CATALOG_HEAD)).record
    if head is None or not head.is_checked or (pages := await _read_pages(records, head)) is None:
        return None
    changed = set(head.pending)
    found = {name: record for page in pages for name, record in page.items() if name not in changed}
    others = sorted(changed.union(wanted, _unreadable(records)).difference(found))
    seen = await in_waves(records.load, map(VCHANNELS.key, others), RECORDS_AT_ONCE)
    return found | {known.record.name: known.record for known in seen if known.record is not None}


async def listed_channels(records: StreamRecords, prefix: str = "") -> Records:
    """List the channels that are not deleted, which costs a bucket one read for each record."""
    return existing(channel.record for channel in (await records.all(VCHANNELS, prefix)).values())


async def fence(
    records: StreamRecords,
    name: str,
    intent: VchannelRecord | None = None,
    copy: VchannelRecord | None = None,
) -> VchannelRecord | None:
    """Give a record a new version, so that no write that is under way can change it [C171].

    Args:
        intent: the new channel that the head has under this name [C174].
        copy: takes the place of a record that a late removal has hit [C177].

    Returns: the record, or None if it is damaged.
    Raises: Unavailable, OutcomeUnknown.
    """
    key = VCHANNELS.key(name)
    while True:
        seen = await _load_or_skip(records, key)
        if seen.record is None and seen.version is not None:
            return None
        record = catalog.with_intent(seen.record or copy, intent) or catalog.placeholder(name)
        with suppress(Conflict):
            await records.put(key, record, expect=seen.version)
            return record


def existing(found: Iterable[VchannelRecord | None]) -> Records:
    """Return the records that are not tombstones, by name."""
    return {
        record.name: record
        for record in found
        if record is not None and record.state is not Life.DELETED
    }


class CatalogSnapshot:
    """Keeps the snapshot valid while one coordinator changes records. Use it on one event loop.

    Call ``claim`` first.

    Args:
        channels: the coordinator's catalog, which the caller keeps current.
        replaced: returns the error to raise when a later coordinator has claimed the head.

    Attributes:
        intents: the new channels that each write of the head carries, by name [C174].
        inherited: the head as ``claim`` found it.
    """

    def __init__(
        self,
        records: StreamRecords,
        runtime: Runtime,
        epoch: int,
        channels: Mapping[str, VchannelRecord],
        replaced: Callable[[], Exception],
    ) -> None:
        self._records = records
        self._runtime = runtime
        self._channels = channels
        self._replaced = replaced
        self._head = CatalogHead(epoch=epoch)
        self._stored: Seen[CatalogHead] | None = None
        self._pages: list[set[str]] = []
        self._page_of: dict[str, int] = {}
        self._changed_pages: set[int] = set()
        self._unsaved: set[str] = set()
        self._writing: set[str] = set()
        # The version of the last own write to each record that the head has named ever since.
        self._own_versions: dict[str, str] = {}
        self._commit = SharedCall(self._write, gathers=True)
        self.intents: Records = {}
        self.inherited = self._head
        self._sent_intents: set[str] = set()  # those that the stored head may have
        self._must_purge = False
        # The slots that may have records, once a purge has listed them.
        self._filled: set[Key[CatalogPage]] | None = None

    @property
    def is_checked(self) -> bool:
        """Whether the snapshot includes every write of coordinators that did not use the head."""
        return self._head.is_checked

    @property
    def head(self) -> CatalogHead:
        """The head as it is stored, or about to be."""
        return self._head

    @property
    def is_writing(self) -> bool:
        """Whether a write of a record is under way, or its outcome is unknown."""
        return bool(self._writing)

    async def claim(self) -> Records | None:
        """Fence earlier coordinators, and return all records, or None if they must be listed.

        Raises: Unavailable, OutcomeUnknown.
        """
        records, epoch = self._records, self._head.epoch
        seen = await _load_or_skip(records, CATALOG_HEAD)
        stored = await records.change(CATALOG_HEAD, self._claimed, seen=seen)
        head = stored.record
        pages = await _read_pages(records, head)
        intents = {record.name: record for record in head.intents}
        copies: Records = {}
        if head.floors.vcid:
            changed = set(head.pending)
            copies = {name: page[name] for page in pages or () for name in changed & page.keys()}
        fenced = await in_waves(
            lambda name: fence(records, name, intents.get(name), copies.get(name)),
            head.pending,
            RECORDS_AT_ONCE,
        )
        self.inherited = head
        if len(existing(fenced)) < len(fenced):
            head = replace(head, is_swept=False)
        self._stored = Seen(record=head, version=stored.version)
        if pages is None:
            is_new = epoch == 1
            self._head = replace(
                head,
                pages=None,
                is_checked=head.is_checked or is_new,
                is_swept=is_new and not head.pending,
            )
            return None
        self._head, self._unsaved = head, set(head.pending)
        self._pages = [set(page) for page in pages]
        self._page_of = {name: number for number, page in enumerate(pages) for name in page}
        saved = (
            record for page in pages for record in page.values() if record.name not in self._unsaved
        )
        return existing((*saved, *fenced))

    async def begin_write(self, name: str, version: str | None) -> None:
        """Return once the record may be overwritten at a version that was read before [C170].

        Raises: Unavailable.
        """
        self._writing.add(name)
        if version is None or self._own_versions.get(name) != version:
            await self._commit()

    def takes_intent(self, record: VchannelRecord) -> bool:
        """Whether the head has room for a new channel, and would know any other of its name."""
        has_room = len(self.intents) < MOST_INTENTS and size_of(record) <= INLINE_BYTES
        return has_room and self.is_checked

    async def intend(self, record: VchannelRecord) -> None:
        """Decide a creation, whose record may then be written at any version read before [C174].

        Raises: Unavailable: nothing was done. OutcomeUnknown: the intent stays until ``end_write``.
        """
        name = record.name
        self.intents[name] = record
        self._writing.add(name)
        try:
            await self._commit()
        except BaseException as error:
            if name not in self._sent_intents:
                self.end_write(name)
            elif isinstance(error, WoodpeckerError):
                raise OutcomeUnknown(f"channel {name!r} may have been created: {error}") from error
            raise

    def expect_tombstone(self) -> None:
        """Have the next head say that there are tombstones. Until then, it names their records."""
        if self._head.is_swept:
            self._head = replace(self._head, is_swept=False)

    async def note_swept(self) -> None:
        """Record that no tombstone is left. Raises: Unavailable."""
        self._head = replace(self._head, is_swept=True)
        await self._commit()

    async def note_removals(self, floors: Floors, removing: Iterable[str]) -> Collection[str]:
        """Store what must be known before tombstones are removed [C175] [C177].

        Returns: the names that the stored head still lists, whose tombstones must stay.
        Raises: Unavailable.
        """
        self._head = replace(self._head, floors=floors, removing=tuple(sorted(removing)))
        await self._commit()
        assert self._stored is not None
        assert self._stored.record is not None
        return set(self._stored.record.pending)

    def end_write(self, name: str, own_version: str | None = None) -> None:
        """Note that the catalog has the record, and that no write to it is under way."""
        self._writing.discard(name)
        self.intents.pop(name, None)
        self._sent_intents.discard(name)
        if own_version is not None:
            self._own_versions[name] = own_version

    def note_change(self, name: str) -> None:
        """Note that a record has changed in the catalog."""
        self._unsaved.add(name)

    async def save_if_due(self) -> None:
        """Update the snapshot if a successor would have much to read. Raises: Unavailable."""
        # The head still names the writes that were under way when the pages were last saved.
        finished = set(self._head.pending).difference(self._writing, _unreadable(self._records))
        if self._is_due() or len(finished) >= SAVE_AFTER_CHANGES:
            await self._commit()

    async def note_checked(self) -> None:
        """Record that the catalog agrees with a listing of the records. Raises: Unavailable."""
        self._head = replace(self._head, is_checked=True)
        await self._commit()

    async def purge(self) -> None:
        """Leave no deleted channel in either slot of any page. Raises: Unavailable."""
        self._must_purge = True
        await self._commit()

    def _is_due(self) -> bool:
        return self._head.pages is None or len(self._unsaved) >= SAVE_AFTER_CHANGES

    def _claimed(self, found: CatalogHead | None) -> CatalogHead:
        head = catalog.claimed(found, self._head.epoch)
        if head is None:
            raise self._replaced()
        return head

    async def _write(self) -> None:
        must_purge, self._must_purge = self._must_purge, False
        try:
            if self._is_due() or must_purge:
                await self._write_pages()
            await self._write_head()
            if must_purge:
                await self._empty_unused_slots()
        except (OutcomeUnknown, Conflict) as error:
            # Whatever became of these writes, no channel was changed by them.
            raise Unavailable(f"the catalog of channels cannot be written: {error}") from error

    async def _empty_unused_slots(self) -> None:
        """Call this only after the head was written, which makes the other slots invalid."""
        if self._filled is None:
            self._filled = await _stored_pages(self._records)
        refs = enumerate(self._head.pages or ())
        used = {catalog_page(number, slot) for number, (slot, token) in refs if token}
        nothing = CatalogPage(token="", channels=())

        async def empty(key: Key[CatalogPage]) -> None:
            await self._records.change(
                key, lambda _: nothing, seen=await _version_of(self._records, key)
            )

        await in_waves(empty, sorted(self._filled - used, key=lambda key: key.path), PAGES_AT_ONCE)
        self._filled = used

    async def _write_head(self) -> None:
        # Whoever reads the snapshot must notice the channels that it lacks because of damage.
        damaged = [name for name in _unreadable(self._records) if name not in self._channels]
        pending = catalog.pending((*self._unsaved, *damaged[:PAGE_CHANNELS]), self._writing)
        own = self._own_versions
        self._own_versions = {name: own[name] for name in pending if name in own}
        head = self._head = replace(
            self._head,
            pending=pending,
            intents=tuple(self.intents.values()),
            writes=self._head.writes + 1,
        )
        unsent = self.intents.keys() - self._sent_intents
        self._sent_intents |= unsent
        is_overtaken = False

        def decide(found: CatalogHead | None) -> CatalogHead:
            nonlocal is_overtaken
            # A successor may have read the intents from a write whose reply was lost.
            is_overtaken = found is not None and found.epoch > head.epoch
            self._claimed(found)
            return head

        try:
            stored = await self._records.change(CATALOG_HEAD, decide, seen=self._stored)
        except Unavailable, StoreRefused:
            if not is_overtaken:
                self._sent_intents -= unsent
            raise
        self._stored = Seen(record=head, version=stored.version)

    async def _write_pages(self) -> None:
        names, self._unsaved = self._unsaved, set()
        self._place(names.union(self._channels) if self._head.pages is None else names)
        refs = list(self._head.pages or ())
        refs += [(0, "")] * (len(self._pages) - len(refs))

        async def write(number: int) -> None:
            # The other slot stays valid until the head is written.
            slot = 1 - refs[number][0]
            refs[number] = slot, await self._write_page(number, slot)

        try:
            await in_waves(write, sorted(self._changed_pages), PAGES_AT_ONCE)
        except BaseException:
            self._unsaved |= names
            raise
        self._changed_pages.clear()
        self._head = replace(self._head, pages=tuple(refs))

    def _place(self, names: set[str]) -> None:
        """Take deleted channels out of their pages, and put new ones into the first with room."""
        pages, number = self._pages, 0
        for name in names & self._page_of.keys():
            self._changed_pages.add(self._page_of[name])
            if name not in self._channels:
                pages[self._page_of.pop(name)].remove(name)
        for name in sorted(names):
            if name in self._channels and name not in self._page_of:
                number = next(
                    at for at in count(number) if at == len(pages) or len(pages[at]) < PAGE_CHANNELS
                )
                if number == len(pages):
                    pages.append(set())
                pages[number].add(name)
                self._page_of[name] = number
                self._changed_pages.add(number)

    async def _write_page(self, number: int, slot: int) -> str:
        """Write a page and return its token, or "" for an empty page, which is not stored."""
        found = existing(map(self._channels.get, sorted(self._pages[number])))
        if not found:
            return ""
        large = tuple(name for name, record in found.items() if size_of(record) > INLINE_BYTES)
        small = tuple(record for name, record in found.items() if name not in large)
        page = CatalogPage(token=self._runtime.token()[:12], channels=small, large=large)
        key = catalog_page(number, slot)
        if self._filled is not None:
            self._filled.add(key)
        await self._records.change(key, lambda _: page, seen=await _version_of(self._records, key))
        return page.token


async def _read_pages(records: StreamRecords, head: CatalogHead) -> list[Records] | None:
    """Return the records in each page, or None if the snapshot is missing or incomplete."""
    if (refs := head.pages) is None:
        return None

    async def read(number: int) -> Records:
        slot, token = refs[number]
        if not token:
            return {}
        key = catalog_page(number, slot)
        page = (await records.load(key)).record
        if page is None or page.token != token:
            raise Corrupt(f"{key.path} is missing or was overwritten", where=key.path)
        return existing(page.channels) | await _read_each(records, page.large)

    try:
        return await in_waves(read, range(len(refs)), PAGES_AT_ONCE)
    except Corrupt as error:
        _log.warning("the channels are listed, because their snapshot is unusable: %s", error)
        return None


async def _stored_pages(records: StreamRecords) -> set[Key[CatalogPage]]:
    paths, after = set[str](), ""
    while found := await records.store.list(CATALOG, start_after=after, limit=PAGES_AT_ONCE):
        paths.update(one.key for one in found if _PAGE.fullmatch(one.key))
        after = found[-1].key
    return {Key(path=path, type=CatalogPage) for path in paths}


async def _read_each(records: StreamRecords, names: Sequence[str]) -> Records:
    keys = map(VCHANNELS.key, names)
    found = await in_waves(lambda key: _load_or_skip(records, key), keys, RECORDS_AT_ONCE)
    return existing(seen.record for seen in found)


async def _load_or_skip[R](records: StreamRecords, key: Key[R]) -> Seen[R]:
    """Read a record. A damaged one has only its version, so that it holds up nothing else."""
    try:
        return await records.load(key)
    except Corrupt as error:
        _log.error("a damaged record is left out: %s", error)
        records.unreadable.add(key.path)
        return await _version_of(records, key)


def _unreadable(records: StreamRecords) -> list[str]:
    """Return the names of the channels whose records were found damaged."""
    paths = sorted(path for path in records.unreadable if path.startswith(VCHANNELS.prefix))
    return [name_of(path, VCHANNELS) for path in paths]


async def _version_of[R](records: StreamRecords, key: Key[R]) -> Seen[R]:
    found = await records.store.get(key.path)
    return Seen(record=None, version=None if found is None else found.version)
