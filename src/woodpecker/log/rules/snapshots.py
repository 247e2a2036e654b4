"""The snapshots of a replica: which are kept, how far the log may be trimmed, and what is garbage.

A snapshot's parts are objects of the log, under a name that no other attempt uses. One cursor lists
the kept snapshots, and its position holds back retention and the trims of other replicas.

[C252] A snapshot is listed only after all its parts are stored, and only if it is newer than every
listed one or replaces a damaged one of the same seq. The log is trimmed only afterwards, and no
further than the oldest listed snapshot.

[C253] Parts are deleted only if their snapshot is not listed and is older than the newest listed
one, because then it can never be listed. A slow saver therefore never lists a snapshot whose parts
another one has deleted. Whoever deletes checks for a hold first [L33].

[C1071] A saver stores the first part last, and deletes its parts if it knows that they will never
be listed. Others delete the parts of an upload only after they have created that first part as an
empty *fence*. Objects are immutable, so its saver can then never finish.
"""

import re
from collections.abc import Collection, Mapping, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.manifest import Loss

CURSOR_PREFIX = "woodpecker.snapshots."
OBJECT_PREFIX = "woodpecker.snapshots/"
MOST_KEPT = 100
FENCE = b""

_PART = re.compile(r"([0-9]{20})-([0-9a-f]{32})-[0-9]{6,}\Z")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSnapshot:
    """The state after all entries below ``seq``. ``digest`` is the XXH3-128 of all its bytes.

    ``losses`` is the number of losses that the log had recorded when the state was built.
    """

    seq: int
    token: str
    parts: int
    digest: str
    losses: int = 0


Kept = tuple[StoredSnapshot, ...]
"""The listed snapshots, newest first."""


def prefix_of(replica: str) -> str:
    """Return the prefix of the names of a replica's objects."""
    return f"{OBJECT_PREFIX}{replica}/"


def part_names(replica: str, snapshot: StoredSnapshot) -> list[str]:
    """Return the names of a snapshot's objects, in order."""
    return [
        part_name(replica, snapshot.seq, snapshot.token, part) for part in range(snapshot.parts)
    ]


def part_name(replica: str, seq: int, token: str, part: int) -> str:
    """Return the name of one object of a snapshot."""
    return f"{prefix_of(replica)}{seq:020}-{token}-{part:06}"


def still_valid(kept: Kept, losses: Sequence[Loss]) -> Kept:
    """Drop the snapshots that contain entries which the log has lost since, and whose seqs it reuses."""
    return tuple(
        snapshot
        for snapshot in kept
        if all(snapshot.seq <= loss.from_seq for loss in losses[snapshot.losses :])
    )


def is_outdated(kept: Kept, seq: int) -> bool:
    """Whether a snapshot at ``seq`` can never be listed any more."""
    return bool(kept) and seq < kept[0].seq


def listed(
    kept: Kept, new: StoredSnapshot, keep: int, damaged: StoredSnapshot | None = None
) -> Kept | None:
    """Return the list with a new snapshot and without a damaged one, or None if it is too late."""
    intact = tuple(snapshot for snapshot in kept if snapshot != damaged)
    if is_outdated(kept, new.seq) or (intact and intact[0].seq == new.seq):
        return None
    return (new, *intact)[:keep]


def needed_from(kept: Kept, keep: int, before: int) -> int:
    """Return the first seq that the log must keep, which was ``before`` until now.

    Until there are ``keep`` snapshots, the earlier entries stand in for the missing ones.
    """
    return kept[-1].seq if len(kept) >= keep else before


def is_garbage(kept: Kept, replica: str, name: str) -> bool:
    """Whether an object may be deleted, given a list that was read at any earlier time."""
    found = _PART.match(name.removeprefix(prefix_of(replica)))
    if found is None or not is_outdated(kept, int(found[1])):
        return False
    return all(snapshot.token != found[2] for snapshot in kept)


@dataclass(frozen=True, slots=True, kw_only=True)
class Upload:
    """A snapshot without its first part. ``parts`` are the names of the others that exist."""

    replica: str
    token: str
    first_part: str
    parts: tuple[str, ...]


def unfinished(sizes: Mapping[str, int]) -> list[Upload]:
    """Return the uploads among some objects whose first part is missing, or is a fence [C1071]."""
    later: dict[tuple[str, int, str], list[str]] = {}
    for name in sizes:
        replica, _, rest = name.removeprefix(OBJECT_PREFIX).partition("/")
        if found := _PART.match(rest):
            upload = replica, int(found[1]), found[2]
            if name != (first := part_name(*upload, 0)) and not sizes.get(first):
                later.setdefault(upload, []).append(name)
    return [
        Upload(replica=key[0], token=key[2], first_part=part_name(*key, 0), parts=tuple(parts))
        for key, parts in later.items()
    ]


def can_restore(kept: Kept, replica: str, objects: Collection[str], earliest: int) -> bool:
    """Whether a replica can start from a copy with these objects and the entries from ``earliest``."""
    whole = (
        snapshot
        for snapshot in kept
        if all(name in objects for name in part_names(replica, snapshot))
    )
    return can_start(tuple(whole), earliest)


def usable(kept: Kept, earliest: int) -> Kept:
    """Return the snapshots that the entries from ``earliest`` on can bring up to date."""
    return tuple(snapshot for snapshot in kept if snapshot.seq >= earliest)


def can_start(intact: Kept, earliest: int) -> bool:
    """Whether a new replica can start from these snapshots and the entries from ``earliest``."""
    return earliest == 0 or bool(usable(intact, earliest))


def newest_complete(sizes: Mapping[str, int], part_bytes: int) -> dict[str, StoredSnapshot]:
    """Return each replica's newest snapshot that is certainly complete, without its digest.

    Only the last part of a snapshot can be shorter than ``part_bytes``.
    """
    newest = {}
    for name in sorted(sizes):
        replica, _, rest = name.removeprefix(OBJECT_PREFIX).partition("/")
        if (found := _PART.match(rest)) and sizes[name] < part_bytes:
            parts = int(rest.rpartition("-")[2]) + 1
            snapshot = StoredSnapshot(seq=int(found[1]), token=found[2], parts=parts, digest="")
            # An empty part is a fence.
            if all(sizes.get(part) for part in part_names(replica, snapshot)):
                newest[replica] = snapshot
    return newest
