"""An Iceberg table in memory, for sinks that run on virtual time and without pyiceberg."""

import asyncio
from dataclasses import dataclass, field

import pyarrow as pa
from tests.combinations.stateful.reference import Row

from woodpecker.errors import Conflict, OutcomeUnknown
from woodpecker.streaming.client.read.iceberg_source import ChannelTopic
from woodpecker.tables.arrow.payloads import Form
from woodpecker.tables.iceberg import Appended
from woodpecker.tables.iceberg.conversion import own_columns
from woodpecker.tables.iceberg.core import progress as rules
from woodpecker.tables.iceberg.core.gaps import Kind
from woodpecker.tables.iceberg.options import Options
from woodpecker.tables.iceberg.room import Room
from woodpecker.tables.iceberg.sink import Sink

TABLE = "lake.orders"
REQUEST_S = 0.003
COMMIT_AFTER_S = 5
NO_FIELDS = pa.schema([])


@dataclass
class Snapshot:
    """One commit, with the rows that it has added.

    Another tool's snapshot does not store ``progress``, which is then that of the table's property.
    """

    progress: rules.SinkProgress
    rows: list[Row] = field(default_factory=list)
    ids: list[rules.RowId] = field(default_factory=list)
    is_foreign: bool = False


class Lake:
    """The catalog, with one table. ``snapshots`` is its history, oldest first.

    The first ``expired`` of them are hidden from sinks, but their rows stay in the table.
    """

    def __init__(self):
        self.snapshots = []
        self.expired = 0
        self.in_property = None
        self.loses_answers = False

    def expire(self):
        """Commit as another tool, and expire all earlier snapshots."""
        self.expired = len(self.snapshots)
        self.snapshots.append(Snapshot(rules.decode(self.in_property), is_foreign=True))

    async def copy(self, channel, *, once=True, allow_gaps=False, commit_bytes=1 << 20):
        """Do what ``Channel.to_iceberg`` does."""
        form = Form(
            payload="binary",
            schema=None,
            errors="raise",
            unknown_fields="error",
            infer_rows=None,
            decode=None,
        )
        options = Options(
            table=TABLE,
            form=form,
            commit_bytes=commit_bytes,
            commit_after_s=COMMIT_AFTER_S,
            once=once,
            allowed=frozenset(Kind if allow_gaps else ()),
            on_commit=None,
        )
        topic = ChannelTopic(channel._env, channel._lanes, channel._layout)
        own, runtime = own_columns(topic.fixed, form), channel._env.runtime
        sink = Sink(runtime, topic, lambda: MemoryTable(self), own, NO_FIELDS, options, Room())
        return await sink.run()


class MemoryTable:
    """The port ``Table``, for payloads without fields."""

    def __init__(self, lake):
        self.fields, self.lowest = NO_FIELDS, {}
        self._lake = lake
        self._loaded, self._rows, self._ids = [], [], []
        self._row_to_find = None

    async def refresh(self):
        await asyncio.sleep(REQUEST_S)
        self._loaded = list(self._lake.snapshots)
        kept = reversed(self._loaded[self._lake.expired :])
        history = [
            (0, None if one.is_foreign else rules.encode(rules.for_summary(one.progress)))
            for one in kept
        ]
        progress = rules.stored_progress(history, self._lake.in_property)
        self._row_to_find = rules.row_to_find(history, progress)
        return progress

    async def open(self, **_options):
        return await self.refresh()

    async def add_fields(self, found, _origin):
        assert not len(found)

    async def may_be_rolled_back(self):
        first = self._row_to_find
        return first is not None and not any(
            one.partition == first.partition
            and one.time_us >= first.time_us
            and (one.seq, one.index) >= (first.seq, first.index)
            for snapshot in self._loaded
            for one in snapshot.ids
        )

    async def write(self, batch):
        rows = batch.own.select(["partition", "offset", "key", "payload"]).to_pylist()
        self._rows += [Row(*one.values()) for one in rows]
        names = "partition", "seq", "index", "time"
        self._ids += map(
            rules.RowId, *(batch.own[one].cast("int64").to_pylist() for one in names), strict=False
        )

    async def finish(self):
        return Appended(rows=len(self._rows))

    async def append(self, progress):
        lake = self._lake
        await asyncio.sleep(REQUEST_S)
        if lake.snapshots[-1:] != self._loaded[-1:]:
            raise Conflict("the table has a newer snapshot")
        lake.snapshots.append(Snapshot(progress, list(self._rows), list(self._ids)))
        lake.in_property = rules.encode(progress)
        await asyncio.sleep(REQUEST_S)
        if lake.loses_answers:
            raise OutcomeUnknown("the catalog's answer was lost")

    async def forget_files(self):
        self._rows, self._ids = [], []

    async def tidy(self):
        pass

    async def close(self):
        pass
