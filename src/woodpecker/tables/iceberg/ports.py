"""What the sink needs of a channel and of a table."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Protocol

import pyarrow as pa

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.tables.arrow.rows import Rows
from woodpecker.tables.iceberg import Appended
from woodpecker.tables.iceberg.core.gaps import Gap
from woodpecker.tables.iceberg.core.progress import PartitionPosition, SinkProgress
from woodpecker.tables.iceberg.fields import Origin


class StartOver(Exception):
    """The sink must drop its rows and read the positions again. By default, the table has changed."""


@dataclass(frozen=True, slots=True)
class Batch:
    """Holds rows: the columns that every message has, and those of its payload's fields."""

    own: pa.RecordBatch
    fields: pa.StructArray
    misfits: int

    @property
    def size_bytes(self) -> int:
        """The memory that the rows take."""
        return self.own.nbytes + self.fields.nbytes


class Topic(Protocol):
    """A whole channel. Each method may raise Unavailable, NotFound or InvalidRequest."""

    @property
    def name(self) -> str:
        """The channel's name."""

    @property
    def fixed(self) -> pa.Schema:
        """The columns that do not depend on the payloads."""

    @property
    def is_compacted(self) -> bool:
        """Whether older values of a key may be removed before they are read."""

    @property
    def created_tick(self) -> int:
        """When the channel was created, or 0 if the server does not say. It needs ``ends``."""

    def tombstones_end(self, partition: int) -> tuple[int, int]:
        """Return where the removed tombstones ended at the last ``ends`` or ``read``."""

    async def holder(self, subscription: str) -> str | None:
        """Return the holder of the subscription in partition 0, or None if it does not exist."""

    async def set_holder(self, subscription: str, holder: str) -> None:
        """Change that holder."""

    async def subscriptions(self, wanted: str) -> list[str]:
        """List the subscriptions, after checking that the caller may use the ``wanted`` one."""

    async def subscribe(self, subscription: str) -> None:
        """Create the subscription in each partition that lacks it, at the earliest message."""

    async def hold(
        self, subscription: str, positions: Sequence[PartitionPosition], *, may_rewind: bool
    ) -> None:
        """Move the subscription to these positions, as far as they are still in the channel."""

    async def first(
        self, subscription: str, partition: int, *, is_added: bool
    ) -> PartitionPosition:
        """Return where to begin in a partition that has no place yet.

        Reading from there reports what the partition has lost since it is held, or all that it has
        ever lost if it was added after the table's first rows.
        """

    @property
    def is_complete(self) -> bool:
        """Whether no message will ever follow the ends that were last looked up."""

    async def ends(self) -> list[PartitionPosition]:
        """Return, for each partition that exists now, how far it can be read without waiting.

        Raises: Conflict: another channel has answered than before, so open the table again.
        """

    def read(
        self,
        partition: int,
        start: PartitionPosition,
        end: PartitionPosition,
        passed_tombstones: tuple[int, int] | None,
    ) -> AsyncGenerator[tuple[Rows, PartitionPosition]]:
        """Yield the committed messages, each batch with the position after its last one.

        An empty batch at the end has the position that was reached.

        Raises: Gap; OutOfRange: the position is of another copy of the store; Conflict: as ``ends``.
        """

    async def after_gap(self, partition: int, gap: Gap) -> PartitionPosition:
        """Return the first place after a gap whose ``earliest`` is known."""

    async def has_kept(self, subscription: str, partition: int, copied: PartitionPosition) -> bool:
        """Return whether a restore is sure to have kept the message just before this place."""

    async def after_time(self, partition: int, tick: int) -> PartitionPosition:
        """Return the position of the first message that is newer than ``tick``."""


class Table(Protocol):
    """One use of a table. Each method may raise Unavailable, NotFound or InvalidRequest."""

    @property
    def fields(self) -> pa.Schema:
        """The fields of payloads that have a column, under their names in the payloads."""

    @property
    def lowest(self) -> Mapping[str, int]:
        """For some of those fields, the lowest value that has a partition."""

    async def open(self, *, may_create: bool) -> SinkProgress | None:
        """Load the table or create it, and return the progress that it stores."""

    async def refresh(self) -> SinkProgress | None:
        """Load the table again, and return the progress that it stores."""

    async def may_be_rolled_back(self) -> bool:
        """Return whether the loaded table has neither a snapshot nor rows of its progress [C326]."""

    async def add_fields(self, found: pa.Schema, origin: Origin) -> None:
        """Add columns for the fields that have none, and rename those that lack valid values [C1050].

        Raises: Conflict: try again.
        """

    async def write(self, batch: Batch) -> None:
        """Add rows to the files of the next commit. A later call may raise its errors."""

    async def finish(self) -> Appended:
        """Complete the files of the next commit, and return their number and size."""

    async def append(self, progress: SinkProgress) -> None:
        """Commit the files and ``progress``, unless there is a newer snapshot than was loaded.

        Raises: Conflict, StartOver. After any error, the commit may have succeeded.
        """

    async def forget_files(self) -> None:
        """Begin the next commit, because the last one has succeeded."""

    async def tidy(self) -> None:
        """After a commit, expire snapshots and delete orphans, if that is due."""

    async def close(self) -> None:
        """Delete what no commit can refer to."""
