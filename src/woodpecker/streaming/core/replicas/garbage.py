"""Which objects of a replica may be deleted.

[C1113] An object is garbage if its save has ended, and no listed or retired snapshot needs it. A
save names only its own objects and those of its base, which stays listed or retired until the save
ends. So garbage stays garbage, and a record that was read at any earlier time may decide.
"""

from collections.abc import Collection, Iterable, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.replicas.names import OBJECT_PREFIX, is_head, is_part, number_of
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


def strays(names: Collection[str], replica_ids: Iterable[str]) -> list[str]:
    """Return the parts in a hidden log that no replica owns, given the records after its listing.

    A folder with a head stays, because its record may be lost and await a repair.
    """
    owned = {*replica_ids, *(_id_in(name) for name in names if is_head(name))}
    return [name for name in names if is_part(name) and _id_in(name) not in owned]


def _id_in(name: str) -> str:
    return name.removeprefix(OBJECT_PREFIX).partition("/")[0]
