"""Lists and reads the notes of topics. ``core/backup/topic_notes.py`` has the rules."""

from collections.abc import Container
from contextlib import suppress

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotFound
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.topic_notes import PREFIX, NoteKey, by_topic
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.metadata.stamps import Stamps

NOTES_AT_ONCE = 32


async def list_notes(stamps: Stamps) -> dict[int, tuple[NoteKey, ...]]:
    """Return the notes of all topics, by vcid. Raises: Unavailable."""
    notes: dict[int, tuple[NoteKey, ...]] = {}
    async for page in stamps.objects.list(PREFIX):
        for vcid, keys in by_topic(info.key for info in page).items():
            notes[vcid] = (*notes.get(vcid, ()), *keys)
    return notes


async def read_notes(stamps: Stamps, vcids: Container[int]) -> list[tuple[NoteKey, VchannelRecord]]:
    """Return the newest note of each of these topics, if it can be read. Raises: Unavailable."""

    async def read(key: NoteKey) -> tuple[NoteKey, VchannelRecord] | None:
        with suppress(Corrupt, NotFound):
            data, _ = await stamps.objects.get(key.path)
            return key, codec.decode(bytes(data), VchannelRecord, where=key.path)
        return None

    newest = [max(keys) for vcid, keys in (await list_notes(stamps)).items() if vcid in vcids]
    return list(filter(None, await in_pool(read, newest, NOTES_AT_ONCE)))
