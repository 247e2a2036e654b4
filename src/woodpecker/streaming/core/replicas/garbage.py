"""Which objects of a replica may be deleted.

[C1113] An object is garbage if its save has ended, and no listed or retired snapshot needs it. A
save names only its own objects and those of its base, which stays listed or retired until the save
ends. So garbage stays garbage, and a record that was read at any earlier time may decide.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.replicas.names import number_of
from woodpecker.streaming.core.replicas.records import SnapshotFolder


@dataclass(frozen=True, slots=True, kw_only=True)
class FolderSweep:
    """All objects of saves below the number ``below`` may leave a folder, except the ``needed``.

    Those are named as within the folder.
    """

    folder: SnapshotFolder
    below: int = 0
    needed: Sequence[str] = ()


def garbage(sweep: FolderSweep, names: Iterable[str]) -> list[str]:
    """Return the full names among ``names`` that may be deleted, unless a backup holds their log."""
    needed, prefix = set(sweep.needed), sweep.folder.prefix
    return [
        name
        for name in names
        if name.removeprefix(prefix) not in needed
        and (number := number_of(prefix, name)) is not None
        and number < sweep.below
    ]
