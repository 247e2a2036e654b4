"""The ports between a LogStore node, which stores segment copies, and its maintenance.

``maintenance.py`` implements ``Maintenance`` with its own client. The node implements ``Holder``.
"""

import math
from collections.abc import Sequence
from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.rules.manifest import End
from woodpecker.log.rules.proofs import Proof
from woodpecker.log.rules.segment_copy import Identity


class Maintenance(Protocol):
    """Seals the segments that a node holds, and finds out which copies may be deleted."""

    def tell(self, name: str) -> None:
        """Report that the log's manifest changed or that a copy appeared here. Returns at once."""

    async def upload(self, name: str, log_id: str, segment_id: int, end: End) -> None:
        """Write the sealed object of a segment that ends at ``end``, from this node's copy.

        Raises: NotFound, Conflict: the manifest has changed. Unavailable, OutcomeUnknown, Corrupt.
        """

    async def get_object(
        self, storage: str, key: str, start: int, length: int | None
    ) -> tuple[int | None, Buffer]:
        """Return the size (None if missing) and bytes of a sealed object, page or register.

        At most 8 MiB are returned, even if more was requested. A negative ``start`` counts from the
        end.

        Raises: InvalidRequest: the key is of another kind. Unavailable.
        """

    async def release_all(self) -> None:
        """Read the manifest of every log, and drop the copies that it allows to be dropped.

        Raises: Unavailable, Corrupt.
        """

    async def prove(self) -> Proof:
        """Prove to a client that found this node through a store that both use the same store.

        Raises: Unavailable.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldSegment:
    """A segment copy on this node that is not below its log's floor."""

    segment_id: int
    incarnation: str  # the node's incarnation when the copy was written
    size_bytes: int  # stored size of its blocks; 0 if it has only a fence
    idle_ms: float  # time since its writer last sent a block or an Advance
    has_unconfirmed: bool = False  # it has blocks above its LAC, which readers do not see
    is_blank: bool = False  # it has only a block without entries
    most_age_ms: float = math.inf  # time since its first entry, if it was seen blank before


@dataclass(frozen=True, slots=True, kw_only=True)
class Unsealed:
    """Totals over all copies that have blocks, queued or synced, and are not below their floor."""

    segments: int
    size_bytes: int


class Holder(Protocol):
    """The view that ``Maintenance`` has of its node. All calls run on the event loop's thread."""

    @property
    def identity(self) -> Identity:
        """The name and incarnations of the node."""

    @property
    def pressure(self) -> int:
        """Disk pressure: 0 is normal, 1 the soft watermark, 2 the hard one (blocks are refused)."""

    @property
    def synced(self) -> int:
        """The number of the first journal record that is not synced yet."""

    def held_logs(self) -> Sequence[tuple[str, str]]:
        """List (log id, name) for each log with copies here, counting fences without blocks."""

    def held_segments(self, log_id: str) -> Sequence[HeldSegment]:
        """List the copies of one log, ordered by segment id."""

    def take_written(self) -> set[str]:
        """Return the names of the logs that have got a block since the last call."""

    def unsealed(self) -> Unsealed:
        """Return running totals. This must be cheap, because every heartbeat calls it."""

    async def set_floor(self, log_id: str, floor: int) -> None:
        """Permanently forget the copies of segments below ``floor`` (``segment_copy.new_floor``).

        Returns once the floor is synced to the journal. Raises: Unavailable: the node is stopping.
        """

    def set_end(self, log_id: str, segment_id: int, end_block: int) -> None:
        """Record the block at which the manifest closed a segment (``CopyState.end``). Idempotent."""

    def refuse_new(self, *, refuse: bool) -> None:
        """Set whether to refuse appended or repaired blocks of segments that have no block here.

        A drained node refuses them with ``unavailable``, so that it remains safe to stop.
        """


def held_copy(holder: Holder, log_id: str, segment_id: int) -> HeldSegment | None:
    """Return the node's copy of a segment, or None unless that has blocks."""
    for held in holder.held_segments(log_id):
        if held.segment_id == segment_id and held.size_bytes:
            return held
    return None
