"""What the sink cannot work with gets a clear error, and changes nothing."""

import asyncio
import socket

import pyarrow as pa
import pytest
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.io.pyarrow import PyArrowFile
from tests.integration.iceberg.sink_kit import TABLE

import woodpecker as wp


async def assert_refused(shop, error, text, **options):
    async def everything():
        spaces = shop.catalog.list_namespaces()
        tables = [name for space in spaces for name in shop.catalog.list_tables(space)]
        versions = [shop.catalog.load_table(name).metadata_location for name in tables]
        return spaces, versions, await shop.subscriptions()

    await shop.send_numbers(1)
    before = await everything()
    with pytest.raises(error, match=text):
        await shop.copy(**options)
    assert await everything() == before


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"table": "orders"}, "its namespace and its name"),
        ({"table": "shop/../x.orders"}, "its namespace and its name"),
        ({"table": "shop.orders#2"}, "without quotes"),
        ({"table": "`shop`.`orders`"}, "without quotes"),
        ({"catalog": 5}, "give its name"),
        ({"allow": "trim"}, "give a list"),
        ({"allow": ["gaps"]}, "KIND is one of trim"),
        ({"allow": ["trim:users"]}, "copies channel 'orders'"),
        ({"commit_bytes": 0}, "commit_bytes"),
        ({"commit_bytes": "1MiB"}, "commit_bytes must be an integer"),
        ({"commit_after_s": "1s"}, "commit_after_s must be a number"),
        ({"on_commit": asyncio.Queue().put}, "not async"),
        ({"commit_after_s": float("nan")}, "commit_after_s"),
        ({"payload": "avro"}, "schema_registry"),
        ({"payload": "text", "schema": {"a": "string"}}, "needs payload='json'"),
        ({"schema": {"at": "timestamp[ns]"}}, "'at' the type timestamp"),
        ({"schema": {"n": "decimal256(50, 2)"}}, "'n' the type decimal256"),
        ({"schema": {"n": "decimal(9, 2)"}, "partition_by": "truncate(5, n)"}, "use bucket"),
        ({"partition_by": "week(time)"}, "cannot partition by 'week"),
        ({"partition_by": "state"}, "give its type in the schema"),
        ({"partition_by": "day(key)"}, r"cannot partition by day\(key\)"),
        ({"partition_by": "headers"}, "cannot partition by headers"),
        ({"partition_by": "day(time), hour(time)"}, "only once"),
    ],
)
async def test_invalid_arguments(shop, options, text):
    await assert_refused(shop, wp.InvalidRequest, text, **options)


@pytest.mark.parametrize("warehouse", ["lake", "file://./lake", "file://lake/tables"])
async def test_a_warehouse_that_depends_on_the_working_directory(shop, monkeypatch, warehouse):
    monkeypatch.chdir(shop.directory)
    shop.catalog.properties["warehouse"] = warehouse
    await assert_refused(shop, wp.InvalidRequest, "absolute path")


async def test_a_single_partition(shop):
    shop.channel = shop.channel.partition(0)
    await assert_refused(shop, wp.InvalidRequest, "whole channel")


async def test_an_unknown_catalog(shop):
    await assert_refused(
        shop, wp.NotFound, "no catalog is called 'pond'.*pyiceberg", catalog="pond"
    )


async def test_a_catalog_that_does_not_answer(shop, monkeypatch):
    monkeypatch.setattr("woodpecker.tables.iceberg.threaded.CATALOG_TIMEOUT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        uri = f"http://127.0.0.1:{silent.getsockname()[1]}"
        monkeypatch.setattr(
            "pyiceberg.catalog._ENV_CONFIG.config", {"catalog": {"a": {"uri": uri}}}
        )
        await assert_refused(shop, wp.Unavailable, "has not answered", catalog="a")
    await assert_refused(shop, wp.Unavailable, "shop.orders: its catalog", catalog="a")


async def test_a_catalog_without_a_warehouse(shop):
    with SqlCatalog("lake", uri=f"sqlite:///{shop.directory}/catalog.db") as catalog:
        await assert_refused(shop, wp.InvalidRequest, "set `warehouse`", catalog=catalog)


async def test_a_catalog_that_may_only_be_read(shop):
    uri = f"sqlite:///file:{shop.directory}/catalog.db?mode=ro&uri=true"
    with SqlCatalog("lake", uri=uri, warehouse=f"file://{shop.directory}/warehouse") as catalog:
        await assert_refused(shop, wp.InvalidRequest, "permission denied", catalog=catalog)


async def test_storage_that_refuses_the_first_commit_of_a_new_table(shop, monkeypatch):
    """A REST catalog creates a table with its own permissions, which the sink may lack."""
    create = PyArrowFile.create

    def refuse_manifests(self, overwrite=False):
        if self.location.endswith(".avro"):
            raise PermissionError(f"Cannot create file, access denied: {self.location}")
        return create(self, overwrite)

    monkeypatch.setattr(PyArrowFile, "create", refuse_manifests)
    await assert_refused(shop, wp.InvalidRequest, "permission denied")


async def test_a_full_temporary_directory(shop, monkeypatch):
    await shop.copy(schema={"n": "int64"})
    with monkeypatch.context() as patch:
        patch.setattr("tempfile.TemporaryFile", lambda: open("/dev/full", "w+b"))  # noqa: SIM115  the sink closes it
        await assert_refused(shop, wp.InvalidRequest, "No space left.*TMPDIR")
    await shop.copy()
    shop.assert_complete()


async def test_a_table_with_another_schema(shop):
    shop.catalog.create_namespace("shop")
    shop.catalog.create_table(TABLE, pa.schema({"id": pa.int64(), "partition": pa.string()}))
    text = "needs the column 'partition' of type int, but the table has the type string"
    await assert_refused(shop, wp.InvalidRequest, text)


async def test_a_copy_of_a_table_has_rows_without_positions(shop):
    await shop.send_numbers(2)
    await shop.copy()
    copy = shop.catalog.create_table("shop.copy", shop.table.schema())
    shop.catalog.create_table("shop.empty", shop.table.schema())
    copy.append(shop.table.scan().to_arrow())
    await assert_refused(shop, wp.InvalidRequest, "has rows, but no positions", table="shop.copy")
    assert (await shop.copy(table="shop.empty")).rows == 3


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"payload": "binary"}, "was written with payload='json'"),
        ({"partition_by": "none"}, r"is partitioned by day\(time\)"),
        ({"schema": {"new": "bool", "n": "float64"}}, "'n' has the type int64 in the table"),
        ({"schema": {"n": "list<int64>"}}, "'n' in another shape"),
    ],
)
async def test_options_that_contradict_the_table(shop, options, text):
    await shop.send_numbers(1)
    await shop.copy()
    await assert_refused(shop, wp.InvalidRequest, text, **options)


async def test_the_table_of_another_channel(shop):
    await shop.copy()
    shop.channel = await shop.client.create_channel("refunds")
    await assert_refused(shop, wp.InvalidRequest, "messages of channel 'orders'")


async def test_a_table_that_is_dropped_stops_its_sink(shop):
    await shop.send_numbers(1)
    with pytest.raises(wp.NotFound, match="dropped or renamed"):  # noqa: PT012  the sink runs meanwhile
        async with shop.copying() as task:
            await shop.caught_up(task)
            shop.catalog.rename_table(TABLE, "shop.renamed")
            await shop.send_numbers(1)
            await shop.caught_up(task)
    assert (await shop.copy(table="shop.renamed")).rows == 1
