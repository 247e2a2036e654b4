"""The snapshots of a channel's replica: which are listed, and what the channel must keep for them.

They are stored in a plain log like that log's own (``snapshots.py``), but a counter numbers them,
and each has a *head*, which is one more object with a position for each partition.

[C850] A snapshot is listed only after its parts and its head are stored, and only if it is at or
beyond the newest valid one in every partition. So each listed snapshot contains all older ones, and
a slow replica cannot evict the usable ones. Its number is above that of the newest listed one,
so of two savers that began together only one evicts anything, and C253 decides about garbage.

[C851] The subscription that holds the channel's messages moves only to the oldest snapshot of a
full list, and only after that list is stored. The channel is trimmed no further.

[C852] Whoever moves that subscription or trims reads the list first, and then checks that no backup
holds the log [L33]. A backup reads the list under its hold and before its cut. So the snapshots
that it copies are neither ahead of its cut nor behind the channel's start.

[C883] A state needs every tombstone from its position on, except those whose older values were gone
before it was begun. If compaction has removed one that it needs, it cannot be continued.

[C884] A running replica replaces its state only with a snapshot that contains all it has applied,
unless a restore has cut that off.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import field
from hashlib import sha256
from itertools import zip_longest

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules import snapshots
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot

HEAD = "-head"
NAME_CHARS = 150  # leaves room for the prefixes of a cursor and of a subscription


@dataclass(frozen=True, slots=True, order=True)
class SnapshotPosition:
    """Where a snapshot stands in one partition. It contains all messages below that position.

    Attributes:
        seq, index, tick, low, term: as in ``Position``.
        vcid, created_tick: which partition it is. A restore keeps only the second.
        tombstones_end: the state needs no tombstone below it [C883].
    """

    seq: int
    index: int = 0
    tick: int = field(default=-1, compare=False)
    low: int = field(default=-1, compare=False)
    term: int = field(default=0, compare=False)
    vcid: int = field(default=0, compare=False)
    created_tick: int = field(default=0, compare=False)
    tombstones_end: tuple[int, int] = field(default=(0, 0), compare=False)


NOTHING = SnapshotPosition(0)
"""The position in a partition of which a snapshot contains nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The replicas that share a list. ``channel`` is such as ``rows`` or, for a partition, ``rows:0``.

    ``created_tick`` is that of their first partition, and tells it from others of the same name.
    """

    replica: str
    channel: str
    created_tick: int
    is_whole: bool = True

    @property
    def name(self) -> str:
        """The name under which the list and its objects are stored."""
        return short_name(f"{self.replica}@{self.channel}")

    def subscription_in(self, log: str) -> str:
        """Return the name of the subscription that holds messages for the snapshots in a log."""
        suffix = "" if self.is_whole else f":{self.channel.rpartition(':')[2]}"
        return f"replica.{short_name(f'{self.replica}@{log}{suffix}')}"

    def __str__(self) -> str:
        return f"replica {self.replica!r} of channel {self.channel!r}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """Describes one snapshot, whose ``seq`` is its number. It is stored after the parts.

    ``messages`` is the number of messages that were applied to its state.
    """

    owner: Owner
    snapshot: StoredSnapshot
    places: tuple[SnapshotPosition, ...]
    messages: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """The data of the cursor that lists the snapshots."""

    owner: Owner
    kept: Kept = ()


def short_name(name: str) -> str:
    """Shorten a name that is made of several, so that it stays valid and unique."""
    if len(name) <= NAME_CHARS:
        return name
    return f"{name[: NAME_CHARS - 17]}~{sha256(name.encode()).hexdigest()[:16]}"


def logs_in(subscription: str) -> list[str]:
    """Return the logs that a result of ``Owner.subscription_in`` may name, the likeliest first.

    The names of replicas and logs may contain its separators.
    """
    if not subscription.startswith("replica."):
        return []
    rests = [subscription[at + 1 :] for at, char in enumerate(subscription) if char == "@"]
    names = (name for rest in reversed(rests) for name in (re.sub(r":[0-9]+\Z", "", rest), rest))
    return [name for name in dict.fromkeys(names) if name[:1].isalnum()]


def head_name(name: str, snapshot: StoredSnapshot) -> str:
    """Return the name of the object that holds a snapshot's head."""
    return snapshots.part_name(name, snapshot.seq, snapshot.token, 0).rpartition("-")[0] + HEAD


def next_number(kept: Kept) -> int:
    """Return the number for a snapshot that is about to be stored."""
    return kept[0].seq + 1 if kept else 1


def covers(positions: Sequence[SnapshotPosition], others: Sequence[SnapshotPosition]) -> bool:
    """Whether ``positions`` are at or beyond ``others`` in every partition."""
    return all(own >= other for own, other in zip_longest(positions, others, fillvalue=NOTHING))


def lacks_tombstone(position: SnapshotPosition, removed_end: tuple[int, int]) -> bool:
    """Whether a state needs a tombstone below the end of those that are removed [C883]."""
    return max((position.seq, position.index), position.tombstones_end) < removed_end


def listed(
    kept: Kept,
    new: Head,
    keep: int,
    invalid: Collection[StoredSnapshot],
    newest: Sequence[SnapshotPosition],
) -> Kept | None:
    """Return the list with a new snapshot and without the invalid ones, or None [C850].

    Args:
        newest: the positions of the first snapshot in ``kept`` that is not invalid, if there is one.
    """
    if new.snapshot.seq < next_number(kept) or not covers(new.places, newest):
        return None
    return (new.snapshot, *(snapshot for snapshot in kept if snapshot not in invalid))[:keep]


def released_to(kept: Kept, keep: int) -> StoredSnapshot | None:
    """Return the snapshot up to which the channel's messages are no longer needed [C851].

    Until there are ``keep`` snapshots, the earlier messages stand in for the missing ones.
    """
    return kept[-1] if len(kept) >= keep else None


def is_garbage(kept: Kept, name: str, object_name: str) -> bool:
    """Whether a part or a head may be deleted, given a list that was read at any earlier time."""
    if object_name.endswith(HEAD):
        object_name = object_name.removesuffix(HEAD) + "-000000"
    return snapshots.is_garbage(kept, name, object_name)
