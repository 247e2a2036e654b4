"""Spark runs the blocks of docs/reference/spark.md, and reads whatever the sink writes."""

import asyncio
import datetime as dt
import json
import shlex
import uuid
from decimal import Decimal

import confluent_kafka
import pytest
import pytest_asyncio
from tests.docs import pages
from tests.integration.iceberg.lakes import rest_lake
from tests.integration.iceberg.spark import PAGE, PYSPARK, spark_on
from tests.integration.iceberg.topics import topic_named
from tests.processes import COMMAND, clean_env, output_of
from tests.unit.tables.schemas.kit import record, serving

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def lake(seaweed, tmp_path_factory):
    async with rest_lake(seaweed, tmp_path_factory.mktemp("lake")) as found:
        yield found


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def spark(lake, tmp_path_factory):
    async with spark_on(lake, tmp_path_factory.mktemp("spark")) as found:
        yield found


async def run_sink_once(arguments, lake):
    await output_of([*COMMAND, *arguments, "--once"], env=clean_env(**lake.env))


def orders(*pairs):
    return [(state, json.dumps({"state": state, "total": total})) for state, total in pairs]


def send_in_transaction(topic, messages, *, commit):
    settings = {"bootstrap.servers": topic.server.kafka, "transactional.id": "shop"}
    producer = confluent_kafka.Producer(settings)
    producer.init_transactions(60)
    producer.begin_transaction()
    for key, payload in messages:
        producer.produce(topic.name, payload, key)
    producer.flush(60)
    (producer.commit_transaction if commit else producer.abort_transaction)(60)


async def send_first_orders(topic):
    await topic.send(orders(("NY", 2.5), ("CA", 100.0), ("NY", 200.0)))
    await asyncio.to_thread(send_in_transaction, topic, orders(("NY", 999.0)), commit=False)
    await asyncio.to_thread(send_in_transaction, topic, orders(("TX", 300.0)), commit=True)


async def totals_of(spark, frame):
    return sorted((row["state"], row["total"]) for row in await spark.rows(frame))


async def test_the_manual_reads_and_compacts_the_table(spark, lake, tmp_path):
    [command] = pages.blocks(PAGE, "sh", section="Read the table")
    [query] = pages.blocks(PAGE, "python", section="Read the table")
    [compaction] = pages.blocks(PAGE, "python", section="Compact the table")
    assert f"pip install {PYSPARK}" in (pages.ROOT / PAGE).read_text(encoding="utf-8")
    async with topic_named("orders", tmp_path) as topic:
        arguments = ["--store", topic.store, *shlex.split(command)[1:]]
        await send_first_orders(topic)
        await run_sink_once(arguments, lake)
        await spark.run(query)
        assert await totals_of(spark, "totals") == [("CA", 100), ("NY", 202.5), ("TX", 300)]

        # By default, Spark merges no fewer than five files.
        for _ in range(4):
            await topic.send(orders(("CA", 1.0)))
            await run_sink_once(arguments, lake)
        await spark.run(query)
        expected = [("CA", 104), ("NY", 202.5), ("TX", 300)]
        assert await totals_of(spark, "totals") == expected
        await spark.run(compaction)
        await spark.run(query)
        assert await totals_of(spark, "totals") == expected
        days = await spark.sql("select file_count from lake.shop.orders.partitions")
        # A test that runs across midnight has too few files in either day.
        assert days == [{"file_count": 1}] or len(days) == 2

        await topic.send(orders(("CA", "n/a")))
        await run_sink_once(arguments, lake)
        await spark.run(query)
        _, misfits = pages.blocks("docs/reference/sinks.md", "sql")
        [row] = await spark.sql(misfits.strip())
        assert "n/a" in row["error"] and row["total"] == "n/a"


async def test_the_manual_reads_the_topic(spark, tmp_path):
    async with topic_named("orders", tmp_path) as topic:
        batch, streaming = (
            block.replace("127.0.0.1:9092", topic.server.kafka).replace(
                "/tmp/woodpecker-", f"{tmp_path}/"
            )
            for block in pages.blocks(PAGE, "python", section="Read the topic")
        )
        await send_first_orders(topic)
        await spark.run(batch)
        large = [("CA", 100), ("NY", 200), ("TX", 300)]
        assert await totals_of(spark, "orders") == sorted([("NY", 2.5), *large])

        copied = f"spark.read.parquet('{tmp_path}/large-orders')"
        await spark.run(streaming)
        await spark.run("query.processAllAvailable()")
        assert await totals_of(spark, copied) == large
        await topic.send(orders(("UT", 400.0), ("UT", 4.0)))
        await spark.run("query.processAllAvailable(); query.stop()")
        assert await totals_of(spark, copied) == [*large, ("UT", 400)]

        # The query resumes from its checkpoint, even after a crash of Woodpecker.
        await topic.send(orders(("WA", 500.0)))
        await topic.server.kill()
        await topic.server.start()
        await spark.run(streaming)
        await spark.run("query.processAllAvailable(); query.stop()")
        assert await totals_of(spark, copied) == [*large, ("UT", 400), ("WA", 500)]


async def read_back(spark, lake, table):
    """Returns the rows in the order of sending, once Spark has shown that it can also compact them."""
    await spark.run(f"spark.catalog.refreshTable('lake.{table}')")
    in_order = f"spark.table('lake.{table}').orderBy('offset')"
    rows = (await spark.to_arrow(in_order)).to_pylist()
    assert rows == lake.read_with_polars(table).sort_by("offset").to_pylist()
    await spark.sql(
        f"call lake.system.rewrite_data_files('{table}', options => map('rewrite-all', 'true'))"
    )
    assert (await spark.to_arrow(in_order)).to_pylist() == rows
    assert [row["error"] for row in rows] == [None] * len(rows)
    return rows


def leaves(value):
    if isinstance(value, dict):
        value = list(value.values())
    return [leaf for one in value for leaf in leaves(one)] if isinstance(value, list) else [value]


async def test_spark_reads_fields_of_any_name(spark, lake, tmp_path):
    # Taken as they are, most of these would make Spark or pyiceberg refuse the whole table.
    names = [
        "ETag", "etag", "a.b", "a b", "a_b", "a_x20b", "", "1st", "größe", "GRÖSSE", "`", "İ", "i",
        "_file", "_pos", "_partition", "_spec_id", "_deleted", "_row_id", "_metadata",
        "time", "Time", "time_day", "error", "element", "value", "select",
    ]  # fmt: skip
    payloads = [
        {name: f"top {name}", "a": {"b": f"b {name}", name: f"nested {name}"}}
        | {"items": [{name: f"listed {name}"}]}
        for name in names
    ]
    async with topic_named("names", tmp_path) as topic:
        # The second half meets the columns that the first one has made.
        for half in (payloads[::2], payloads[1::2]):
            await topic.send([("key", json.dumps(payload)) for payload in half])
            await run_sink_once(topic.sink_arguments("odd.names", "--payload", "json"), lake)
    rows = await read_back(spark, lake, "odd.names")
    for payload, row in zip(payloads[::2] + payloads[1::2], rows, strict=True):
        texts = [leaf for leaf in leaves(row) if isinstance(leaf, str)]
        assert sorted(texts) == sorted(leaves(payload))


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


async def test_spark_reads_every_type_of_avro(spark, lake, tmp_path):
    in_utc = dt.datetime(2026, 1, 31, 12, 0, 0, 123_000, dt.UTC)
    noon, nanos, price = in_utc.replace(tzinfo=None), 1_769_860_800_123_456_789, Decimal("1.25")
    huge, time_of_day = Decimal(10**45), logical("long", "time-micros")
    money = logical("bytes", "decimal", precision=5, scale=2)
    # Each field has its type, the value that is sent, and the value that Spark reads.
    fields = {
        "flag": ("boolean", True, True),
        "small": ("int", 7, 7),
        "single": ("float", 1.5, 1.5),
        "blob": ("bytes", b"\xff\0", b"\xff\0"),
        "four": ({"type": "fixed", "name": "Four", "size": 4}, b"abcd", b"abcd"),
        "color": ({"type": "enum", "name": "Color", "symbols": ["RED"]}, "RED", "RED"),
        "id": (logical("string", "uuid"), uuid.UUID(int=5), str(uuid.UUID(int=5))),
        "day": (logical("int", "date"), noon.date(), noon.date()),
        "millis": (logical("long", "timestamp-millis"), in_utc, in_utc),
        "local": (logical("long", "local-timestamp-micros"), noon, noon),
        "nanos": (logical("long", "timestamp-nanos"), nanos, nanos),
        "opens": (time_of_day, noon.time(), "12:00:00.123000"),
        "shift": (record("Shift", ends=time_of_day), {"ends": dt.time(17)}, {"ends": "17:00:00"}),
        "price": (money, price, price),
        "huge": (logical("bytes", "decimal", precision=50, scale=0), huge, str(huge)),
        "prices": ({"type": "array", "items": money}, [price], [price]),
        "counts": ({"type": "map", "values": "long"}, {"a": 1, "A": 2}, [("a", 1), ("A", 2)]),
        "either": (["null", "long", "string"], "text", '"text"'),
    }
    schema = record("All", **{name: kind for name, (kind, _, _) in fields.items()})
    with serving() as registry:
        payload = registry.avro(schema, {name: sent for name, (_, sent, _) in fields.items()})
        async with topic_named("types", tmp_path) as topic:
            await topic.send([("key", payload)])
            flags = "--schema-registry", registry.url
            await run_sink_once(topic.sink_arguments("odd.types", *flags), lake)
    [row] = await read_back(spark, lake, "odd.types")
    assert {name: row[name] for name in fields} == {name: one[2] for name, one in fields.items()}


async def test_the_sink_continues_after_spark_has_changed_the_table(spark, lake, tmp_path):
    table = "lake.shop.changed"
    async with topic_named("orders", tmp_path) as topic:

        async def add(total):
            await topic.send(orders(("NY", total)))
            await run_sink_once(topic.sink_arguments("shop.changed", "--payload", "json"), lake)
            await spark.run(f"spark.catalog.refreshTable('{table}')")
            return sorted(row["total"] for row in await spark.sql(f"select total from {table}"))

        await add(1.0)
        first = lake.load("shop.changed").current_snapshot().snapshot_id
        await add(2.0)
        await spark.sql(f"call lake.system.rollback_to_snapshot('shop.changed', {first})")
        assert await add(3.0) == [1, 2, 3]

        await spark.sql(f"delete from {table} where total = 2")
        await spark.sql(f"alter table {table} add column note string")
        assert await add(4.0) == [1, 3, 4]
