"""Puts a sink together from a channel and a table of pyiceberg."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Any

import pyarrow as pa
from pyiceberg.catalog import Catalog

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.threads import Threads
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.tables.arrow.schemas import schema_of
from woodpecker.tables.iceberg import Appended
from woodpecker.tables.iceberg.catalogs import CatalogInput, find_catalog, translated
from woodpecker.tables.iceberg.conversion import own_columns
from woodpecker.tables.iceberg.core.progress import SinkProgress
from woodpecker.tables.iceberg.fields import check_given
from woodpecker.tables.iceberg.options import Options, check_commit_after, check_table
from woodpecker.tables.iceberg.partitioning import parse_terms
from woodpecker.tables.iceberg.ports import Topic
from woodpecker.tables.iceberg.room import shared_room
from woodpecker.tables.iceberg.sink import Sink
from woodpecker.tables.iceberg.table import Wanted
from woodpecker.tables.iceberg.threaded import CATALOG_TIMEOUT_S, ThreadedTable


async def run_sink(
    runtime: Runtime,
    topic: Topic,
    options: Options,
    catalog: CatalogInput,
    partition_by: str | None,
) -> Appended:
    """See ``Channel.to_iceberg``."""
    if not isinstance(catalog, CatalogInput) or catalog == "":
        raise InvalidRequest(f"catalog={catalog!r}: give its name, or a catalog of pyiceberg")
    if not isinstance(partition_by, str | None):
        raise InvalidRequest(f"partition_by={partition_by!r}: give a text such as 'day(time)'")
    form = options.form
    wanted = Wanted(
        name=options.table,
        catalog=catalog,
        own=own_columns(topic.fixed, form),
        given=pa.schema([]) if form.schema is None else schema_of(form.schema),
        terms=None if partition_by is None else parse_terms(partition_by),
        source=SinkProgress(channel=topic.name, subscription="", payloads=options.payloads),
    )
    with shared_room() as room:
        new_table = partial(ThreadedTable, wanted, runtime, room.share_bytes)
        return await Sink(runtime, topic, new_table, wanted.own, wanted.given, options, room).run()


def check_arguments(table: str, **options: Any) -> None:  # noqa: ANN401  those of Channel.to_iceberg
    """Raise InvalidRequest for what would fail with every channel."""
    check_table(table)
    check_commit_after(options["commit_after_s"])
    if options["partition_by"] is not None:
        parse_terms(options["partition_by"])
    if options["schema"] is not None:
        if options["payload"] != "json" and options["schema_registry"] is None:
            raise InvalidRequest("a schema needs payload='json'")
        check_given(schema_of(options["schema"]), pa.schema([]))


@asynccontextmanager
async def shared_catalog(name: str | None, tables: str) -> AsyncIterator[Catalog]:
    """Connect to a catalog for many sinks. Raises: NotFound, InvalidRequest, Unavailable."""

    def connect() -> Catalog:
        with translated(tables):
            return find_catalog(name)

    try:
        async with asyncio.timeout(CATALOG_TIMEOUT_S):
            catalog = await Threads("woodpecker-iceberg", 1).run(connect)
    except TimeoutError:
        raise Unavailable("the catalog has not answered: check its configuration") from None
    with closing(catalog):
        yield catalog
