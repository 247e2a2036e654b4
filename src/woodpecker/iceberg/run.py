"""Puts a sink together from a channel and a table of pyiceberg."""

from __future__ import annotations

from functools import partial

import pyarrow as pa

from woodpecker.arrow.schemas import schema_of
from woodpecker.errors import InvalidRequest
from woodpecker.iceberg import Appended
from woodpecker.iceberg.catalogs import CatalogInput
from woodpecker.iceberg.conversion import own_columns
from woodpecker.iceberg.core.progress import Progress
from woodpecker.iceberg.options import Options
from woodpecker.iceberg.partitioning import parse_terms
from woodpecker.iceberg.ports import Topic
from woodpecker.iceberg.sink import Sink
from woodpecker.iceberg.table import Wanted
from woodpecker.iceberg.threaded import ThreadedTable
from woodpecker.runtime.runtime import Runtime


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
        source=Progress(channel=topic.name, subscription="", payloads=options.payloads),
    )
    new_table = partial(ThreadedTable, wanted, runtime)
    return await Sink(runtime, topic, new_table, wanted.own, wanted.given, options).run()
