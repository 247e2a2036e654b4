"""The rules for the notes of topics, from which a repair takes the settings that no log has.

[C1401] The coordinator copies each topic's whole record into the bucket, and does so only from
metadata that the stamps show to be current. A repair takes the newest note in place of the stored
record, unless the stored metadata has a later stamp than that note.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from msgspec import msgpack

from woodpecker.streaming.core.channels.reconciling import ALIVE
from woodpecker.streaming.core.channels.recovering import Found
from woodpecker.streaming.core.records import Life, VchannelRecord

PREFIX = "topics/"
_KEY = re.compile(rf"{PREFIX}([0-9]+)-([0-9]+)-([0-9]+)-([0-9]+)-([0-9a-f]{{32}})")


class NoteKey(NamedTuple):
    """Names one note. Those of a topic sort by their age.

    Attributes:
        epoch: that of the coordinator, so that the late note of a deposed one does not count.
        stamp: the number of the newest stamp that the coordinator knew.
    """

    vcid: int
    epoch: int
    number: int
    stamp: int
    digest: str

    @property
    def path(self) -> str:
        """The key of the object."""
        return PREFIX + "-".join(map(str, self))


_decode_keys = msgpack.Decoder(tuple[NoteKey, ...]).decode


class KnownNotes:
    """Holds the keys of notes by vcid. Packed, they take a third of the memory."""

    def __init__(self) -> None:
        self._packed: dict[int, bytes] = {}

    def __contains__(self, vcid: int) -> bool:
        return vcid in self._packed

    def of(self, vcid: int) -> tuple[NoteKey, ...]:
        """Return the keys of a topic's notes, in no order."""
        return _decode_keys(self._packed[vcid]) if vcid in self else ()

    def change(
        self, vcid: int, *, add: Iterable[NoteKey] = (), drop: NoteKey | None = None
    ) -> None:
        """Add and remove keys of one topic."""
        if keys := {*self.of(vcid), *add}.difference((drop,)):
            self._packed[vcid] = msgpack.encode(keys)
        else:
            self._packed.pop(vcid, None)


def by_topic(paths: Iterable[str]) -> dict[int, set[NoteKey]]:
    """Return the notes among these keys, by vcid."""
    notes: dict[int, set[NoteKey]] = {}
    for found in filter(None, map(_KEY.fullmatch, paths)):
        vcid, epoch, number, stamp = map(int, found.groups()[:4])
        notes.setdefault(vcid, set()).add(NoteKey(vcid, epoch, number, stamp, found[5]))
    return notes


def content_of(record: VchannelRecord) -> VchannelRecord:
    """Return what to note. A repair uses it only once a log has the topic, so it is active."""
    return record if record.state is Life.ACTIVE else replace(record, state=Life.ACTIVE)


def with_notes(
    stored: Mapping[str, VchannelRecord],
    noted: Iterable[tuple[NoteKey, VchannelRecord]],
    found: Mapping[int, Found],
    stamp: int,
) -> dict[str, VchannelRecord]:
    """Return the records, with the notes that may be newer than metadata of this stamp [C1401]."""
    records = dict(stored)
    for key, note in noted:
        if note.vcid not in found or found[note.vcid].name != note.name:
            continue
        old = stored.get(note.name)
        if old is None or old.vcid != note.vcid:
            records[note.name] = replace(note, pchannel=found[note.vcid].pchannel)
        elif old.state in ALIVE and stamp <= key.stamp:
            # The next coordinator finishes a creation that the stored record shows.
            records[note.name] = replace(note, pchannel=old.pchannel, state=old.state)
    return records
