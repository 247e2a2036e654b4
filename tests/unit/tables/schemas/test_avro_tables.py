"""Framed messages in tables, in exports and in the output of commands."""

import io
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.unit.tables.schemas.kit import (
    ORDER,
    UNKNOWN,
    channel_with,
    consuming,
    logical,
    record,
    table_of,
)

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.cli.channel.message_output import copy_out, copy_subscribed
from woodpecker.cli.common.formats import Output
from woodpecker.cli.common.table_flags import TableFlags

NOON = datetime(2026, 1, 31, 12, 0, 0, 123_000, UTC)


@pytest.mark.deep
def test_two_versions_of_a_schema_are_one_table(registry):
    old = registry.avro(record("Order", id="int", note="string"), {"id": 1, "note": "x"})
    new = wp.Message(
        registry.avro(ORDER, {"id": 2**62 + 1, "name": "Müller"}), key=registry.avro("string", "k")
    )
    registry.requests.clear()
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        channel = client.create_channel("orders", partitions=2)
        with channel.partition(1).producer() as producer:
            # The new version comes after any sample from which a schema would be inferred.
            producer.send_many([*[old] * 10_001, new, wp.Message.tombstone(new.key)])
        table = pa.table(channel.to_arrow(schema_registry=registry.url))
    assert table.select(["decoded_key", "id", "note", "name"]).slice(10_000).to_pydict() == {
        "decoded_key": [None, "k", "k"],
        "id": [1, 2**62 + 1, None],
        "note": ["x", None, None],
        "name": [None, "Müller", None],
    }
    assert len(registry.requests) == 3


async def test_logical_and_nested_types_keep_their_values(registry):
    fields = {
        "price": (
            logical("bytes", "decimal", precision=22, scale=2),
            Decimal("12345678901234567890.10"),
        ),
        "at": (["null", logical("long", "timestamp-millis")], NOON),
        "local": (logical("long", "local-timestamp-micros"), NOON.replace(tzinfo=None)),
        "day": (logical("int", "date"), date(2026, 1, 31)),
        "clock": (logical("int", "time-millis"), time(1, 2, 3)),
        "uuid": (logical("string", "uuid"), "6F9619FF-8B86-D011-B42D-00C04FC964FF"),
        "state": ({"type": "enum", "name": "State", "symbols": ["PAID"]}, "PAID"),
        "raw": ("bytes", b"\xff"),
        "lines": ({"type": "array", "items": ORDER}, [{"id": 1, "name": "a"}]),
        "rates": ({"type": "map", "values": "double"}, {"a": float("inf")}),
    }
    schema = record("All", **{name: kind for name, (kind, _) in fields.items()})
    value = {name: one for name, (_, one) in fields.items()}
    table = await table_of(registry, registry.avro(schema, value))
    assert table.select(list(fields)).to_pylist(maps_as_pydicts="strict") == [value]


async def test_values_without_a_common_type_become_text(registry):
    schema = record("Node", type=["long", "double"], next=["null", "Node"])
    value = {"type": 2**62 + 1, "next": {"type": 0.5, "next": None}}
    (row,) = (await table_of(registry, registry.avro(schema, value))).to_pylist()
    assert (row["payload_type"], row["next"]) == (str(2**62 + 1), '{"type":0.5,"next":null}')
    table = await table_of(registry, registry.avro("long", 1), registry.avro("string", "a"))
    assert table["payload"].to_pylist() == ["1", "a"]


async def test_a_value_beyond_its_declared_type_is_reported(registry):
    head, long = registry.head("int"), registry.avro("long", 2**40)[5:]
    table = await table_of(registry, head + b"\2", head + long, errors="null")
    assert table["payload"].to_pylist() == [1, None]
    assert "breaks its own schema" in table["error"][1].as_py()


@pytest.mark.deep
@pytest.mark.parametrize("rest", ["null", ["null", "Sum"]], ids=["flat", "recursive"])
@pytest.mark.parametrize("amount", [Decimal("123.45"), Decimal(f"-{2**128 + 1}E-2")])
async def test_a_decimal_beyond_its_precision_is_never_rounded(registry, amount, rest):
    def schema(precision):
        plain = logical("bytes", "decimal", precision=precision, scale=2)
        fixed = plain | {"type": "fixed", "name": "Money", "size": 20}
        return record("Sum", a=["null", plain], b=fixed, c="Money", rest=rest)

    value = {"a": amount, "b": amount, "c": amount, "rest": None}
    message = registry.head(schema(4)) + registry.avro(schema(45), value)[5:]
    options = {"infer_rows": "all"}
    if len(amount.as_tuple().digits) > 38:
        with pytest.raises(wp.InvalidRequest, match="Give a schema"):
            await table_of(registry, message, **options)
        options = {"schema": dict.fromkeys(value, "string")}
    (row,) = (await table_of(registry, message, **options)).to_pylist()
    assert [Decimal(row[name]) for name in "abc"] == [amount] * 3
    with pytest.raises(wp.InvalidRequest, match=r"breaks its own schema.*infer_rows"):
        await table_of(registry, message)


async def test_asking_for_avro_payloads_points_to_the_registry():
    async with channel_with(UNKNOWN) as (_, channel):
        with pytest.raises(wp.InvalidRequest, match="schema_registry"):
            channel.to_arrow(payload="avro")


async def test_without_a_registry_framed_json_is_read_and_avro_is_named(registry):
    messages = registry.json({"id": 2}), registry.avro(ORDER, {"id": 1, "name": "a"})
    async with channel_with(*messages) as (_, channel):
        table = await channel.to_arrow(payload="json", errors="null").read_all()
    assert table["id"].to_pylist() == [2, None]
    assert "Confluent's framing, with schema 2" in table["error"][1].as_py()


async def test_json_and_avro_are_read_together(registry):
    messages = registry.avro(ORDER, {"id": 1, "name": "a"}), registry.json({"id": 2}), b'{"id":3}'
    assert (await table_of(registry, *messages))["id"].to_pylist() == [1, 2, 3]
    table = await table_of(registry, messages[0], schema={"id": "int8"}, unknown_fields="ignore")
    assert table["id"].equals(pa.chunked_array([[1]], pa.int8()))


@pytest.mark.deep
@pytest.mark.parametrize("options", [{}, {"infer_rows": 5}])
async def test_an_unknown_schema_costs_one_row_but_an_outage_fails_the_read(registry, options):
    async with channel_with(registry.avro(ORDER, {"id": 1, "name": "a"}), UNKNOWN) as (_, channel):
        with pytest.raises(wp.InvalidRequest, match=r"offset 1.*has no schema 99"):
            await channel.to_arrow(schema_registry=registry.url, **options).read_all()
        options = {**options, "errors": "null"}
        table = await channel.to_arrow(schema_registry=registry.url, **options).read_all()
        assert table["error"].is_valid().to_pylist() == [False, True]
        with pytest.raises(wp.Unavailable, match=r"schema registry at .* is unreachable"):
            await channel.to_arrow(
                schema_registry=f"http://127.0.0.1:{free_port()}", **options
            ).read_all()


async def test_commands_print_and_export_decoded_messages(registry):
    order = wp.Message(registry.avro(ORDER, {"id": 1, "name": "a"}), key=registry.avro("long", 5))
    request = replace(consuming(registry), template="%k %v")
    parquet = TableFlags(
        output=Output.PARQUET,
        payload=None,
        schema=None,
        errors=None,
        unknown_fields=None,
        infer_rows=None,
    )
    printed, subscribed, exported = io.BytesIO(), io.BytesIO(), io.BytesIO()
    async with channel_with(order, b"plain", UNKNOWN) as (client, _):
        with pytest.raises(wp.InvalidRequest, match=r"position .*has no schema 99"):
            await copy_out(client, request, printed)
        await copy_subscribed(client, replace(request, limit=2), "s", subscribed, acknowledge=True)
        await copy_out(client, replace(request, shape=parquet, limit=1), exported)
    assert printed.getvalue() == subscribed.getvalue() == b'5 {"id":1,"name":"a"}\n plain\n'
    assert pq.ParquetFile(exported).read()["name"].to_pylist() == ["a"]
