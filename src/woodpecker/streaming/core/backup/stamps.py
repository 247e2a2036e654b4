"""How a service notices that its metadata was put back to an earlier state.

- [C450] After a change of the service's records, and before anybody relies on it, the number in the
  stamp record is raised, and then a *stamp* with that number is stored beside the data. Metadata
  that lacks the change therefore has a lower number than that stamp.
- [C451] The metadata is old if a record that was read after the listing does not cover each stamp.
- [C452] Whoever finds old metadata stores the reason in the record. That stops the whole service,
  and only a repair removes it.
- [C457] While the bucket does not answer, a change relies on the newest stamp that the process
  remembers, and its own stamp is stored later. One that can delete messages also requires that the
  process has read the record too often since its last check for a restore to fit in between.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass

PREFIX = "stamps/"
# This follows the 32 random digits of a token while the service's notes are up to date [C600].
NOTES_MARK = "01"
_KEY = re.compile(rf"{PREFIX}([0-9]{{20}})-([0-9a-f]+)")


class Stamp(NamedTuple):
    """An empty object. Its random token tells it from one of equal number after a restore."""

    number: int
    token: str

    @property
    def key(self) -> str:
        """The key of the object."""
        return f"{PREFIX}{self.number:020d}-{self.token}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StampRecord:
    """The newest stamp that may exist, and why the service has stopped, or ""."""

    number: int = 0
    token: str = ""
    problem: str = ""

    @property
    def stamp(self) -> Stamp:
        """The stamp that belongs to this record."""
        return Stamp(self.number, self.token)


def stamps_in(keys: Iterable[str]) -> list[Stamp]:
    """Return the stamps among these keys."""
    return [Stamp(int(found[1]), found[2]) for key in keys if (found := _KEY.fullmatch(key))]


def keeps_notes(stamp: Stamp) -> bool:
    """Return whether no older version has changed the service since its notes were updated."""
    return stamp.token[32:] == NOTES_MARK


def next_record(last: Stamp, random: str, *, has_noted: bool = False) -> StampRecord:
    """Return the record after ``last``. Only an update of the notes brings back a lost mark."""
    is_marked = has_noted or not last.number or keeps_notes(last)
    return StampRecord(number=last.number + 1, token=random + NOTES_MARK * is_marked)


def covers(record: StampRecord, stamps: Iterable[Stamp]) -> bool:
    """Return whether the metadata has all changes that these stamps stand for [C451]."""
    return all(
        stamp.number < record.number or stamp == (record.number, record.token) for stamp in stamps
    )


def continues(record: StampRecord, remembered: Stamp | None) -> bool:
    """Return whether a process's memory can stand in for a listing of the stamps [C457]."""
    return remembered is not None and not record.problem and covers(record, [remembered])
