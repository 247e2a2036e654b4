"""Runs a table's blocking calls in a thread, so that files are written while messages are read."""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

import pyarrow as pa

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.threads import Lane, Threads
from woodpecker.errors import Unavailable
from woodpecker.tables.iceberg import Appended
from woodpecker.tables.iceberg.catalogs import translated
from woodpecker.tables.iceberg.core.progress import SinkProgress
from woodpecker.tables.iceberg.fields import Origin
from woodpecker.tables.iceberg.files import BUFFER_BYTES
from woodpecker.tables.iceberg.ports import Batch
from woodpecker.tables.iceberg.table import BlockingTable, Wanted

# pyiceberg sets no time limit on its requests, and ``rest.py`` adds one only for REST catalogs.
CATALOG_TIMEOUT_S = 60.0
FILES_TIMEOUT_S = 300.0
CLOSE_TIMEOUT_S = 10.0


class ThreadedTable:
    """The ``Table`` that pyiceberg provides. Its calls run one after the other, in their order."""

    def __init__(self, wanted: Wanted, runtime: Runtime, share_bytes: Callable[[], int]) -> None:
        self._name = wanted.name
        self._table = BlockingTable(wanted, runtime, share_bytes)
        self._share_bytes = share_bytes
        self._threads = Threads("woodpecker-iceberg", 1)
        self._lane = Lane(self._threads)
        self._writes: deque[tuple[asyncio.Future[None], int]] = deque()
        self._stuck: Unavailable | None = None

    @property
    def fields(self) -> pa.Schema:
        return self._table.layout.fields

    @property
    def lowest(self) -> Mapping[str, int]:
        return self._table.lowest

    async def open(self, *, may_create: bool) -> SinkProgress | None:
        return await self._call(partial(self._table.open, may_create=may_create), CATALOG_TIMEOUT_S)

    async def refresh(self) -> SinkProgress | None:
        return await self._call(self._table.refresh, CATALOG_TIMEOUT_S)

    async def may_be_rolled_back(self) -> bool:
        return await self._call(self._table.may_be_rolled_back, FILES_TIMEOUT_S)

    async def add_fields(self, found: pa.Schema, origin: Origin) -> None:
        await self._call(partial(self._table.add_fields, found, origin), FILES_TIMEOUT_S)

    async def write(self, batch: Batch) -> None:
        self._writes.append((self._start(partial(self._table.write, batch)), batch.size_bytes))
        await self._wait_for_writes(min(BUFFER_BYTES, self._share_bytes()))

    async def finish(self) -> Appended:
        return await self._call(self._table.finish, FILES_TIMEOUT_S)

    async def append(self, progress: SinkProgress) -> None:
        await self._call(partial(self._table.append, progress), FILES_TIMEOUT_S)

    async def forget_files(self) -> None:
        await self._call(self._table.forget_files, CATALOG_TIMEOUT_S)

    async def tidy(self) -> None:
        await self._call(self._table.tidy, FILES_TIMEOUT_S)

    async def close(self) -> None:
        closing = self._start(self._table.close)
        self._lane.put(self._threads.stop)
        with suppress(Unavailable):
            await self._result(closing, CLOSE_TIMEOUT_S)

    def _start[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        def run() -> T:
            with translated(self._name):
                return work()

        result = self._lane.start(run)
        # After a cancellation or a timeout, nobody else looks at the error.
        result.add_done_callback(asyncio.Future.exception)
        return result

    async def _call[T](self, work: Callable[[], T], timeout_s: float) -> T:
        await self._wait_for_writes(0)
        if self._stuck is not None:
            raise self._stuck
        return await self._result(self._start(work), timeout_s)

    async def _wait_for_writes(self, most_bytes: int) -> None:
        """Wait until few enough rows are queued. A failed write stays, and fails every later call."""
        writes = self._writes
        while writes and (writes[0][0].done() or sum(size for _, size in writes) >= most_bytes):
            await self._result(writes[0][0], FILES_TIMEOUT_S)
            writes.popleft()

    async def _result[T](self, result: asyncio.Future[T], timeout_s: float) -> T:
        """Wait for as long as uploads advance, and otherwise for ``timeout_s``."""
        while not self._stuck:
            steps = self._table.steps
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    return await share_of(result)
            if steps == self._table.steps:
                self._stuck = Unavailable(
                    f"table {self._name}: its catalog or its storage has not answered for "
                    f"{timeout_s:g} s. Check their addresses in the catalog's configuration"
                )
        raise self._stuck
