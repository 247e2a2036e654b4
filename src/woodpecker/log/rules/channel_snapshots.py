"""Where a snapshot of a channel's replica stands, and how 0.6.0 stored such snapshots.

That release kept them in a plain log like that log's own (``snapshots.py``), but a counter numbered
them, and each had a *head*, which is one more object with a position for each partition. A
subscription held the channel's messages. ``streaming/core/replicas/adoption.py`` takes all that over.

[C883] A state needs every tombstone from its position on, except those whose older values were gone
before it was begun. If compaction has removed one that it needs, it cannot be continued.

[C884] A running replica replaces its state only with a snapshot that contains all it has applied,
unless a restore has cut that off.
"""

import re
from collections.abc import Sequence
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


def predates(positions: Sequence[SnapshotPosition], number: int) -> bool:
    """Whether a state is older than a partition, all of whose tombstones it then needs [C883].

    They may delete keys that have moved there.
    """
    return 0 < len(positions) <= number


def covers(positions: Sequence[SnapshotPosition], others: Sequence[SnapshotPosition]) -> bool:
    """Whether ``positions`` are at or beyond ``others`` in every partition."""
    return all(own >= other for own, other in zip_longest(positions, others, fillvalue=NOTHING))
