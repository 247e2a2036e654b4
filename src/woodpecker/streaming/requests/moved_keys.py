"""The requests by which the partitions of a compacted channel remove moved keys [C1425, C1426]."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.requests.base import Callers, Request, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasureReport:
    """Describes those of a channel's partitions that are in one log and have its last cut.

    Attributes:
        numbers, clean_offsets: those partitions, and how far each is compacted.
        counts: the numbers of partitions that their cuts name.
        cleared: for each partition of the channel, below where its tombstones delete nothing in them.
    """

    numbers: Sequence[int] = ()
    clean_offsets: Sequence[int] = ()
    counts: Sequence[int] = ()
    cleared: Sequence[int] = ()


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class GetErasure(Request[ErasureReport]):
    """Asks a log about ``vcids``, which are all partitions of one channel in their order."""

    pchannel: str
    vcids: Sequence[int] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class MovedKeys:
    """The tombstones below the offset ``end``, as columns. ``counts`` names the cut before each."""

    end: int = 0
    keys: Sequence[bytes] = ()
    counts: Sequence[int] = ()


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListMovedKeys(Request[MovedKeys]):
    """Asks for the keys that partition ``number`` has tombstones of, where murmur2 has placed them.

    Attributes:
        first, end: a range of compacted offsets, of which the reply may cover only the beginning.
    """

    pchannel: str
    vcid: int
    number: int
    first: int
    end: int
    most_keys: int
