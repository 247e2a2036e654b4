"""The rules that keep the catalog of channels current in memory.

The record of each channel is the source of truth. A snapshot lets a coordinator load all records
with few reads, and its head names those that may differ from it [C170] [C171]. Members copy the
coordinator's catalog by replaying its list of changes [C172].

A coordinator overwrites a version of a record only if it wrote that version itself, or has written
the head since reading it. A new coordinator puts its epoch into the head, which no earlier one may
then write. It rewrites each record that the head names, so that no delayed write can land.

[C174] The head may carry the record of a new channel, as an *intent*. That write then decides the
creation, and concurrent creations share it. Whoever finds an intent without its record stores it.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from woodpecker.streaming.core.records import CatalogHead, Life, VchannelRecord

SPARE_CHANGES = 10_000


def claimed(head: CatalogHead | None, epoch: int) -> CatalogHead | None:
    """Return the head as the coordinator of ``epoch`` takes it, or None if a later one has it."""
    head = head or CatalogHead(epoch=epoch)
    return None if head.epoch > epoch else replace(head, epoch=epoch)


def pending(unsaved: Iterable[str], writing: Iterable[str]) -> tuple[str, ...]:
    """Return the names that the head must list [C170].

    Args:
        unsaved: those whose records have changed since the snapshot.
        writing: those with a write that is about to be sent, or whose outcome is unknown.
    """
    return tuple(sorted({*unsaved, *writing}))


def placeholder(name: str) -> VchannelRecord:
    """Return the tombstone that keeps a delayed write from creating a record [C171]."""
    return VchannelRecord(name=name, vcid=0, pchannel="", state=Life.DELETED)


def with_intent(
    stored: VchannelRecord | None, intent: VchannelRecord | None
) -> VchannelRecord | None:
    """Return the record that counts, if the head may have an intent for its name [C174].

    An intent stays in the head until that is written again, so its channel may be deleted already.
    """
    if intent is None:
        return stored
    is_free = stored is None or (stored.state is Life.DELETED and stored.vcid < intent.vcid)
    return intent if is_free else stored


def may_store(
    stored: VchannelRecord | None, seen: VchannelRecord | None, active: VchannelRecord
) -> bool:
    """Whether a creation that began at the tombstone ``seen``, or at none, may write its record.

    A successor would have stored the intent, and a tombstone may have been removed or trimmed.
    """
    return stored is None or stored == active or (seen is not None and stored.vcid == seen.vcid)


class CatalogVersion(NamedTuple):
    """A position in the list of changes of one coordinator."""

    epoch: int = 0
    changes: int = 0


def can_apply(own: CatalogVersion, since: CatalogVersion, until: CatalogVersion) -> bool:
    """Whether a copy at ``own`` may apply the reply to a request that it sent at ``since``.

    Replies to concurrent requests arrive in any order, and none may undo a newer one.
    """
    return own == since or (own.epoch == since.epoch == until.epoch and since <= own < until)


def is_complete(own: CatalogVersion, latest: int, wanted: CatalogVersion) -> bool:
    """Whether a copy equals the catalog as it was at ``wanted`` or later.

    Args:
        latest: the coordinator's position when it sent the reply that the copy applied last.
    """
    return own.epoch == wanted.epoch and own.changes >= max(latest, wanted.changes)


def has_same_partitions(copied: tuple[int, int], stored: tuple[int, int]) -> bool:
    """Whether a whole copy of any age has a topic's partitions, so that they need no reads.

    Both arguments are the vcid of partition 0, which is never reused, and the number of partitions.
    """
    return copied == stored


class ChangeList:
    """Lists the names of channels in the order of their changes, and has every existing one."""

    def __init__(self, epoch: int, names: Iterable[str] = ()) -> None:
        self._epoch = epoch
        self._first = 0
        self._names = list(names)

    @property
    def version(self) -> CatalogVersion:
        """The position after the last change."""
        return CatalogVersion(self._epoch, self._first + len(self._names))

    def add(self, name: str, existing: Collection[str]) -> None:
        """Add a change. A list that has grown too long starts again with the existing names."""
        self._names.append(name)
        if len(self._names) > 2 * len(existing) + SPARE_CHANGES:
            self._first += len(self._names)
            self._names = list(existing)

    def reaches(self, since: CatalogVersion) -> bool:
        """Whether the list has all changes after ``since``. If not, a copy must start empty."""
        return since.epoch == self._epoch and self._first <= since.changes <= self.version.changes

    def after(self, since: CatalogVersion, limit: int) -> tuple[Sequence[str], CatalogVersion]:
        """Return the next names for a copy at ``since``, and its version once it has them."""
        begin = since.changes - self._first if self.reaches(since) else 0
        names = self._names[begin : begin + limit]
        return names, CatalogVersion(self._epoch, self._first + begin + len(names))
