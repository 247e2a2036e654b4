"""Keeps a note of each topic's record in the bucket. ``core/backup/topic_notes.py`` has the rules."""

import asyncio
from weakref import WeakValueDictionary

from woodpecker.base.runtime.waves import in_pool
from woodpecker.log.formats.records import digest_of
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.backup.topic_notes import KnownNotes, NoteKey, content_of
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.metadata.notes import ServiceNotes
from woodpecker.streaming.metadata.stamps import in_time
from woodpecker.streaming.metadata.topic_notes import NOTES_AT_ONCE, list_notes

TOPICS_A_TURN = 500
# A new coordinator compares all notes. With many topics, it lets the logs open first.
TOPICS_A_SECOND_OF_DELAY = 10_000


class TopicNotes:
    """Follows the catalog of one coordinator. Use it on one event loop."""

    def __init__(self, context: CoordinatorContext, catalog: ChannelCatalog) -> None:
        self._records = context.records
        self._stamps = context.stamps
        self._bucket = ServiceNotes(context.records, context.stamps, context.runtime)
        self._runtime = context.runtime
        self._due_ms = 0.0
        self._epoch = context.epoch
        self._catalog = catalog
        self._notes = KnownNotes()
        self._changed: dict[int, str] = {}  # the names of topics, by vcid
        self._turns: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        self._is_listed = False
        self._may_have_strays = True  # the bucket may have notes that ``_notes`` lacks
        self._catching_up = asyncio.Lock()
        catalog.watchers.append(self._watch)

    def begin(self) -> None:
        """Take note of the loaded catalog. Without topics, no earlier note can matter."""
        self._is_listed = not self._catalog.channels
        delay_s = len(self._catalog.channels) // TOPICS_A_SECOND_OF_DELAY
        self._due_ms = self._runtime.monotonic_ms() + 1000 * delay_s

    def _watch(self, record: VchannelRecord) -> None:
        if not record.topic:
            self._changed[record.vcid] = record.name

    @property
    def is_due(self) -> bool:
        """Whether ``catch_up`` may have something to do."""
        has_work = bool(self._changed) or not self._is_listed
        return has_work and self._runtime.monotonic_ms() >= self._due_ms

    async def note(self, topic: VchannelRecord) -> None:
        """Note a change that was checked against the stamps, unless the bucket is slow or down."""
        if not (topic.topic or self._stamps.is_owing):
            await in_time(self._write(topic.vcid, topic.name))

    async def catch_up(self) -> None:
        """Write the missing notes, and delete the outdated ones. Raises: WoodpeckerError."""
        async with self._catching_up:
            await self._catch_up()

    async def purge(self) -> None:
        """Delete the notes of deleted topics, also those of writes that seemed to fail."""
        async with self._catching_up:
            await self._catch_up()
            if self._may_have_strays:
                self._is_listed = self._may_have_strays = False
                await self._catch_up()

    async def _catch_up(self) -> None:
        if not self._is_listed:
            await self._list()
        changed, self._changed = self._changed, {}
        try:
            if due := await self._differing(changed):
                await self._stamps.check()
                await in_pool(lambda vcid: self._write(vcid, changed[vcid]), due, NOTES_AT_ONCE)
                await self._delete([key for vcid in due for key in self._old(vcid, changed[vcid])])
        except BaseException:
            self._changed = changed | self._changed
            raise

    async def _differing(self, names: dict[int, str]) -> list[int]:
        due = []
        for number, (vcid, name) in enumerate(names.items(), 1):
            if self._differs(vcid, name):
                due.append(vcid)
            if number % TOPICS_A_TURN == 0:
                await self._runtime.sleep_ms(0)
        return due

    async def _list(self) -> None:
        listed = await list_notes(self._stamps)
        # This proves that none of the notes is a successor's.
        await self._catalog.confirm_all("")
        for vcid, keys in listed.items():
            self._notes.change(vcid, add=keys)
            self._epoch = max(self._epoch, max(keys).epoch)
            # The catalog lacks a damaged record, whose note is then the only copy.
            if not self._records.unreadable:
                self._changed.setdefault(vcid, "")
        self._changed |= {
            record.vcid: name for name, record in self._catalog.channels.items() if not record.topic
        }
        self._is_listed = True

    def _content(self, vcid: int, name: str) -> bytes | None:
        """Return what to note of a topic, or None if it is deleted."""
        record = self._catalog.channels.get(name) or self._catalog.snapshot.intents.get(name)
        if record is None or record.vcid != vcid:
            return None
        return codec.encode(content_of(record), nonce="0" * 32)

    def _differs(self, vcid: int, name: str) -> bool:
        record = self._catalog.channels.get(name)
        if record and (record.vcid, record.state) == (vcid, Life.DELETING) and vcid in self._notes:
            return False  # its tombstone follows, and then the notes are deleted
        content = self._content(vcid, name)
        wanted = [] if content is None else [digest_of(content)]
        return [key.digest for key in self._notes.of(vcid)] != wanted

    async def _write(self, vcid: int, name: str) -> None:
        async with self._turns.setdefault(vcid, asyncio.Lock()):
            content, last = self._content(vcid, name), max(self._notes.of(vcid), default=None)
            if content is None or (last is not None and last.digest == digest_of(content)):
                return
            number = 1 if last is None else last.number + 1
            key = NoteKey(vcid, self._epoch, number, self._stamps.number, digest_of(content))
            # A write that fails may still arrive, so its number is taken, but its content is due.
            unsure = key._replace(digest="")
            self._notes.change(vcid, add=[unsure])
            self._changed[vcid] = name
            await self._bucket.note_topic(key.path, content)
            self._notes.change(vcid, add=[key], drop=unsure)

    def _old(self, vcid: int, name: str) -> list[NoteKey]:
        keys = sorted(self._notes.of(vcid))
        if self._content(vcid, name) is None:
            return keys
        return keys[:-1] if keys and keys[-1].digest else []

    async def _delete(self, keys: list[NoteKey]) -> None:
        if paths := [key.path for key in keys if key.digest]:
            await self._stamps.objects.delete(paths)
        for key in keys:
            self._may_have_strays |= not key.digest
            self._notes.change(key.vcid, drop=key)
