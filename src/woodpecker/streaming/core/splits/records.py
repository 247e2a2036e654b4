"""The log records of splits. They are stored as declared."""

from msgspec import Struct

from woodpecker.streaming.core.splits.slots import Cession

# This many pairs of numbers fit into the column of a batch.
MOST_SHARED = 2_000


class Cede(Struct, frozen=True, kw_only=True):
    """Removes the partitions that a child has taken over [C205]. A repeat changes nothing."""

    cession: Cession


class SharedBytes(Struct, frozen=True, kw_only=True):
    """Lowers the bytes that other logs are known to use in shared archive objects [C216].

    Attributes:
        others: pairs of an object's token and those bytes.
    """

    others: tuple[tuple[int, int], ...]
