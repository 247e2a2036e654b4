"""How messages become rows, and how the table's columns follow the payloads."""

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal

import msgspec
import pytest
from pyiceberg import types
from tests.unit.kafka.service_kit import batch
from tests.unit.tables.schemas.kit import UNKNOWN, logical, record, serving

import woodpecker as wp
from woodpecker.tables.iceberg import cells, fields, files


def types_of(shop):
    columns = shop.table.schema().fields
    return {one.name: str(one.field_type) for one in columns[13:]}


async def test_rows_have_the_columns_of_to_arrow(shop):
    await shop.service.connect().produce("orders", batch(b"a", None))
    await shop.send(wp.Message(b"\xff", key="k", type="paid", properties={"h": "1"}))
    await shop.copy(payload="binary")
    expected = (await shop.channel.to_arrow().read_all()).to_pylist()
    assert shop.rows() == [row | {"error": None, "raw_payload": None} for row in expected]
    assert [str(field.transform) for field in shop.table.spec().fields] == ["day"]


async def test_text_that_is_not_utf8_keeps_its_bytes(shop):
    await shop.send(b"fine", b"\xff")
    assert (await shop.copy(payload="text")).misfits == 1
    fine, broken = shop.rows("payload", "raw_payload", "error")
    assert (fine["payload"], broken["raw_payload"]) == ("fine", b"\xff")
    assert "not UTF-8" in broken["error"]


async def test_a_kafka_time_in_microseconds_does_not_stop_the_sink(shop):
    kafka = shop.service.connect()
    await kafka.alter("orders", {"message.timestamp.after.max.ms": str(2**63 - 1)})
    await kafka.produce("orders", batch(b"{}", time_ms=1_700_000_000 * 10**6))
    await shop.copy()
    [row] = shop.rows()
    assert row["kafka_time"] is None and "1700000000000000" in row["error"]


async def test_new_fields_add_columns_at_every_depth(shop):
    await shop.send({"id": 1, "user": {"name": "Ada"}, "items": [{"sku": "a"}]})
    await shop.copy()
    await shop.send({"id": 2, "user": {"age": 36}, "items": [{"count": 2}], "paid": True})
    assert (await shop.copy()).misfits == 0
    assert shop.rows("user", "items", "paid") == [
        {
            "user": {"name": "Ada", "age": None},
            "items": [{"sku": "a", "count": None}],
            "paid": None,
        },
        {"user": {"name": None, "age": 36}, "items": [{"sku": None, "count": 2}], "paid": True},
    ]


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b'{"id": 2, "total": "7"}', "'total' is \"7\""),
        (b'{"id": 2, "state": 5}', "'state' is 5"),
        (b'{"id": 2, "state": "\\ud800"}', "not valid UTF-8"),
        (b'{"id": 2, "state": "a", "state": "b"}', "occurs twice"),
        (b'{"id": 2, "price": 0.12345678901234567890123}', "'price' is 0.1234"),
    ],
)
async def test_a_value_that_does_not_fit_keeps_its_payload_and_the_reason(shop, payload, reason):
    await shop.send({"id": 1, "total": 1, "state": "CA", "price": 0.5})
    await shop.copy()
    await shop.send(payload)
    assert (await shop.copy()).misfits == 1
    first, second = shop.rows()
    assert (first["error"], first["raw_payload"]) == (None, None)
    assert (second["id"], second["raw_payload"]) == (2, payload)
    assert reason in second["error"]


async def test_payloads_without_any_field_become_rows(shop):
    await shop.send(b"[1]", b"{", b"{}", wp.Message.tombstone("k"))
    await shop.copy()
    assert [row["raw_payload"] for row in shop.rows()] == [b"[1]", b"{", None, None]


async def test_a_field_gets_its_type_from_its_first_value_and_not_from_null(shop):
    await shop.send({"id": 1, "coupon": None, "user": {"name": "Ada", "age": None}})
    assert (await shop.copy()).misfits == 0
    await shop.send({"coupon": 10, "user": {"age": 36}})
    assert (await shop.copy()).misfits == 0
    assert shop.rows()[1]["coupon"] == 10 and shop.rows()[1]["user"]["age"] == 36


async def test_names_are_distinct_for_every_engine_and_stay_with_their_fields(shop):
    names = ["ETag", "etag", "a.b", "", "1st", "key", "Error", "_deleted", "time_day", "a b", "a_b"]
    first = {name: number for number, name in enumerate(names)}
    await shop.send(first | {"a": {"b": 20, "B": 21}, "list": [{"element": 22}]})
    await shop.copy()
    await shop.send(
        dict(reversed(first.items())) | {"a": {"B": 21, "b": 20}, "list": [{"element": 22}]}
    )
    assert (await shop.copy()).misfits == 0
    columns = ["ETag", "etag_2", "a_b", "_", "_1st", "payload_key", "payload_Error"]
    columns += ["payload__deleted", "time_day_2", "a_b_2", "a_b_3"]
    expected = {name: number for number, name in enumerate(columns)}
    expected |= {"a": {"b": 20, "B_2": 21}, "list": [{"element_2": 22}]}
    assert list(types_of(shop)) == list(expected)
    assert shop.rows(*expected) == [expected, expected]


async def test_objects_with_data_as_keys_do_not_use_up_the_columns(shop, monkeypatch):
    monkeypatch.setattr(fields, "MAX_OBJECT_FIELDS", 3)
    monkeypatch.setattr(fields, "MAX_COLUMNS", 5)
    await shop.send({"many": dict.fromkeys("abcd", 1), "few": {"a": 1}})
    await shop.copy()
    await shop.send({"few": dict.fromkeys("abcd", 1)}, {"x": 1}, {"y": 1})
    await shop.copy()
    rows = shop.rows()
    assert rows[0]["many"] == '{"a":1,"b":1,"c":1,"d":1}'
    assert rows[1]["few"] == {"a": 1, "b": 1, "c": 1, "other_fields": '{"d":1}'}
    assert [row["other_fields"] for row in rows] == [None, None, None, '{"y":1}']


async def test_a_schema_chooses_types_and_allows_partitioning_by_fields(shop):
    schema = {"total": "decimal128(10, 2)", "at": "timestamp[ms, tz=UTC]", "state": "string"}
    order = {"total": 12, "at": "2026-01-31T12:00:00Z", "state": "CA", "more": 1}
    await shop.send(order, order | {"state": "x" * 300}, {"at": "2026-01-31T12:00:00.0000001Z"})
    added = await shop.copy(schema=schema, partition_by="month(at), state")
    assert (added.files, added.misfits) == (3, 1)
    [row] = shop.table.scan("state = 'CA'").to_arrow().to_pylist()
    assert (row["total"], row["at"]) == (Decimal(12), datetime(2026, 1, 31, 12, tzinfo=UTC))
    assert row["more"] == 1
    await shop.send(order)
    assert (await shop.copy(schema=schema, partition_by="months(at),state")).misfits == 0


async def test_more_partitions_than_open_files_lose_no_row(shop, monkeypatch):
    monkeypatch.setattr(files, "BUFFER_BYTES", 10_000)
    monkeypatch.setattr(files, "MAX_OPEN_FILES", 4)
    await shop.send(*(wp.Message(b'{"n": %d}' % n, key=str(n)) for n in range(200)))
    await shop.copy(partition_by="bucket(12, key), hour(time)")
    assert shop.numbers() == list(range(200))
    assert len(shop.table.scan("n = 7").to_arrow()) == 1


async def test_queries_find_values_that_are_too_long_or_odd_for_bounds(shop, monkeypatch):
    monkeypatch.setattr(files, "BUFFER_BYTES", 1)
    monkeypatch.setattr("woodpecker.tables.iceberg.conversion.BATCH_CELLS", 14)
    await shop.send({"note": "a"}, {"note": "z" * 5_000})
    assert (await shop.copy(schema={"note": "string"})).files == 1
    assert len(shop.table.scan("note > 'b'").to_arrow()) == 1
    await shop.send({"note": "\ud7ff" * 20})
    await shop.copy()
    assert len(shop.table.scan("note > 'b'").to_arrow()) == 2


async def test_renaming_a_column_gives_its_field_a_new_type(shop, caplog):
    await shop.send({"total": 1})
    await shop.copy()
    with shop.table.update_schema() as update:
        update.rename_column("total", "whole_total").add_column("id", types.UUIDType())
    await shop.send({"total": 1.5, "id": "7"})
    assert (await shop.copy()).misfits == 0
    assert shop.rows("whole_total", "total", "id_2") == [
        {"whole_total": 1, "total": None, "id_2": None},
        {"whole_total": None, "total": 1.5, "id_2": "7"},
    ]
    assert "stay null: id" in caplog.text


async def test_a_function_decodes_other_formats(shop):
    await shop.send(msgspec.msgpack.encode({"data": b"\xff", "n": 1}), b"\xc1")
    await shop.copy(payload="binary", decode=msgspec.msgpack.decode)
    assert shop.rows("data", "raw_payload") == [
        {"data": b"\xff", "raw_payload": None},
        {"data": None, "raw_payload": b"\xc1"},
    ]


async def test_avro_has_its_declared_types_and_names_its_records(shop):
    declared = {
        "count": "int",
        "note": ["null", "string"],
        "day": logical("int", "date"),
        "clock": logical("int", "time-millis"),
        "nanos": logical("long", "timestamp-nanos"),
        "until": logical("long", "timestamp-millis"),
        "total": logical("bytes", "decimal", precision=6, scale=2),
        "either": ["string", "long"],
        "stock": {"type": "map", "values": record("Stock", value="int")},
    }
    value = {
        "count": 1, "note": None, "day": date(2026, 1, 31), "clock": time(12), "nanos": 5,
        "until": 0, "total": Decimal("1.50"), "either": 5, "stock": {"a": {"value": 2}},
    }  # fmt: skip
    with serving() as registry:
        never = registry.avro(record("Refunded", **declared), value | {"until": 2**63 - 1})
        key = registry.avro("long", 7)
        paid = wp.Message(registry.avro(record("Paid", **declared), value), key=key)
        await shop.send(paid, never, UNKNOWN)
        await shop.copy(schema_registry=registry.url)
    paid, refunded, unknown = shop.rows()
    expected = value | {"clock": "12:00:00", "either": "5", "stock": [("a", {"value_2": 2})]}
    expected |= {"until": datetime(1970, 1, 1, tzinfo=UTC), "decoded_key": "7", "error": None}
    assert {name: paid[name] for name in expected} == expected
    assert (paid["_record_name"], refunded["_record_name"]) == ("shop.Paid", "shop.Refunded")
    assert (refunded["count"], refunded["raw_payload"]) == (1, never)
    assert unknown["raw_payload"] == UNKNOWN


async def test_a_table_of_json_continues_with_avro_but_not_the_reverse(shop):
    await shop.send({"id": 1})
    await shop.copy()
    with serving() as registry:
        await shop.send(registry.avro(record("Order", id="int"), {"id": 2}), {"id": 3})
        await shop.copy(schema_registry=registry.url)
    assert shop.rows("id") == [{"id": 1}, {"id": 2}, {"id": 3}]
    with pytest.raises(wp.InvalidRequest, match="was written with a schema registry"):
        await shop.copy()


async def test_messages_wait_for_a_registry_that_is_down(shop):
    with serving() as registry:
        await shop.send(registry.avro(record("Order", n="int"), {"n": 0}))
        registry.status = 503
        async with shop.copying(schema_registry=registry.url) as task:
            await shop.wait_for(lambda: len(registry.requests) > 1)
            registry.status = 200
            await shop.caught_up(task)
    assert shop.rows("n", "error") == [{"n": 0, "error": None}]


async def test_spark_can_tell_turkish_names_apart(shop):
    await shop.send({"İl": 1, "il": 2})
    await shop.copy()
    assert list(types_of(shop)) == ["İl", "il_2"]


async def test_only_types_that_the_user_chose_convert_other_values(shop):
    declared = {
        "data": "bytes",
        "total": logical("bytes", "decimal", precision=6, scale=2),
        "day": logical("int", "date"),
        "at": logical("long", "timestamp-millis"),
        "price": "double",
    }
    noon = datetime(2026, 1, 31, 12, tzinfo=UTC)
    value = {"data": b"", "total": Decimal(1), "day": noon.date(), "at": noon, "price": 0.5}
    others = [{"data": "aGk="}, {"total": "1.50"}, {"day": 20260131}, {"at": "2026-01-31T12:00Z"}]
    local = record("Local", at=logical("long", "local-timestamp-millis"))
    exact = record("Exact", price=logical("bytes", "decimal", precision=17, scale=3))
    with serving() as registry:
        await shop.send(registry.avro(record("Order", **declared), value))
        await shop.copy(schema_registry=registry.url)
        await shop.send(
            *others,
            registry.avro(local, {"at": 0}),
            registry.avro(exact, {"price": Decimal("12345678901234.567")}),
        )
        assert (await shop.copy(schema_registry=registry.url)).misfits == 4
        await shop.send(others[3])
        await shop.copy(schema_registry=registry.url, schema={"at": "timestamp[us, tz=UTC]"})
    columns = "data", "total", "day", "at_timestamptz", "price_double"
    assert shop.rows(*columns)[1:7] == [dict.fromkeys(columns)] * 6
    assert shop.rows()[5]["at_timestamp"] == datetime(1970, 1, 1)  # noqa: DTZ001  a local time
    assert shop.rows()[6]["price_decimal_3"] == Decimal("12345678901234.567")
    assert shop.rows("at_timestamptz", "error")[7] == {"at_timestamptz": noon, "error": None}


async def test_json_keeps_converting_to_chosen_types_but_not_to_inferred_ones(shop):
    await shop.send({"ids": [{"n": 2**63}]})
    await shop.copy(schema={"day": "date32"})
    await shop.send({"ids": [{"n": "7"}], "day": None})
    assert (await shop.copy()).misfits == 1
    for payload in ({"ids": [{"n": 7}]}, {"ids": [{"n": -7}], "day": "2026-01-31"}):
        await shop.send(payload)
        assert (await shop.copy()).misfits == 0
    assert [row["ids"][0]["n"] for row in shop.rows()] == [2**63, None, 7, -7]


async def test_values_that_do_not_fit_hide_no_new_field(shop):
    await shop.send({"user": {"name": "Ada"}})
    await shop.copy(schema={"stock": "map<string, struct<count: int64>>"})
    await shop.send({"user": 1}, {"user": 2}, {"user": {"age": 36}, "stock": {"a": {"shelf": 4}}})
    assert (await shop.copy()).misfits == 2
    assert shop.rows("user", "stock")[3] == {
        "user": {"name": None, "age": 36},
        "stock": [("a", {"count": None, "shelf": 4})],
    }


async def test_arrays_of_wide_objects_take_bounded_memory(shop, monkeypatch):
    sizes, write = [], files.Files.write

    def measured(self, batch):
        sizes.append(batch.fields.nbytes)
        write(self, batch)

    await shop.send({"n": 0, "items": [{f"f{n}": n for n in range(50)}]})
    await shop.copy()
    monkeypatch.setattr(cells, "MAX_ITEM_CELLS", 10_000)
    monkeypatch.setattr(files.Files, "write", measured)
    lists = [[{}] * 60, [None] * 60] * 5 + [[{}] * 1_000, [{}]]
    await shop.send(*({"n": n, "items": items} for n, items in enumerate(lists, 1)))
    assert (await shop.copy()).misfits == 1
    assert max(sizes) < 10_000 * 9 and shop.numbers() == list(range(13))
    assert "'items' is too large" in shop.rows()[11]["error"]


@pytest.mark.parametrize(
    "payload", [rb'{"\ud800": 1}', rb'{"map": {"\ud800": 1}}', rb'"\ud800"', b"5000"]
)
async def test_nothing_that_a_function_returns_or_raises_stops_the_sink(shop, payload):
    def decode(payload):
        if isinstance(value := json.loads(payload), str):
            raise TypeError(value)
        return {"n": 10**value} if isinstance(value, int) else value

    await shop.send(payload, {"n": 1})
    await shop.copy(payload="binary", decode=decode, schema={"n": "int", "map": "map<string, int>"})
    assert shop.rows("n", "raw_payload") == [
        {"n": None, "raw_payload": payload},
        {"n": 1, "raw_payload": None},
    ]


async def test_a_user_may_add_columns_to_a_table_of_whole_payloads(shop):
    await shop.copy(payload="text")
    with shop.table.update_schema() as update:
        update.add_column("note", types.StringType())
    await shop.send(b"a")
    await shop.copy(payload="text")
    assert shop.rows("payload", "note") == [{"payload": "a", "note": None}]


async def test_a_user_may_change_columns_while_the_sink_runs(shop):
    await shop.copy()
    with shop.table.update_schema() as update:
        update.add_column("small", types.IntegerType())
    first = {"small": 1, "user-id": 1, "total": 1, "user": {"a": 1, "b": 2}}
    await shop.send(first)
    async with shop.copying() as task:
        await shop.caught_up(task)
        with shop.table.update_schema() as update:
            update.update_column("small", types.LongType(), doc="Counted by hand")
            update.update_column("user_id", doc='The field "user-id", from the login')
            update.move_first("user").move_first("user.b")
        with shop.table.update_schema() as update:
            update.rename_column("user_id", "who is it").rename_column("total", "old total")
        await shop.send(first | {"small": 2**40, "new": 1})
        await shop.caught_up(task)
    row = shop.rows()[1]
    assert (row["small"], row["who is it"], row["user"]) == (2**40, 1, first["user"])
    assert (row["total"], row["old total"], row["error"]) == (1, None, None)


async def test_a_dropped_avro_column_returns_with_its_declared_type(shop):
    schema = record("Order", stock={"type": "map", "values": "int"})
    with serving() as registry:
        payload = registry.avro(schema, {"stock": {"a": 1}})
        async with shop.copying(schema_registry=registry.url) as task:
            for step in range(3):
                await shop.send(payload)
                await shop.caught_up(task)
                if step == 0:
                    shop.table.update_schema().delete_column("stock").commit()
    assert [row["stock"] for row in shop.rows()] == [None, [("a", 1)], [("a", 1)]]


async def test_any_value_has_a_partition(shop):
    sized, times = (
        ["{}", "bucket(4, {})", "truncate(10, {})"],
        ["{}", "year({})", "month({})", "day({})"],
    )
    cases = [
        ("int64", [-(2**63), 2**63 - 1], sized[:2]),
        ("int64", [8 - 2**63, 2**63 - 1], sized[2:]),
        ("string", ["", "../\0é😀" * 90], sized),
        ("binary", ["", "é/" * 9], sized),
        ("bool", [True, False], ["{}"]),
        ("decimal(38, 0)", [1 - 10**38, 10**38 - 1], sized[:2]),
        ("date", ["0001-01-01", "9999-12-31"], times),
        ("timestamp[us, tz=UTC]", ["0001-01-01T00:00Z", "9999-12-31T23:59Z"], [*times, "hour({})"]),
    ]
    each = [(kind, values, term) for kind, values, terms in cases for term in terms]
    columns = {f"v{number}": one for number, one in enumerate(each)}
    await shop.send(*({name: one[1][at] for name, one in columns.items()} for at in (0, 1)), {})
    # A partition would have the name of this column.
    schema = {name: kind for name, (kind, _, _) in columns.items()} | {"v1_bucket": "bool"}
    terms = ", ".join(term.format(name) for name, (_, _, term) in columns.items())
    added = await shop.copy(schema=schema, partition_by=terms)
    assert (added.files, added.misfits) == (3, 0)
    assert len(shop.table.scan("v0 is not null").to_arrow()) == 2


@pytest.mark.parametrize("kind", [types.IntegerType(), types.LongType()], ids=str)
@pytest.mark.parametrize("others", [[], [{"a-b": "text"}]], ids=["regular", "irregular"])
async def test_an_integer_whose_truncation_overflows_does_not_fit(shop, kind, others):
    """It would land in the highest partition, where no query for low values looks."""
    await shop.copy(schema={"id": "int64"})
    shop.table.update_schema().add_column("a_b", kind, 'The field "a-b"').commit()
    shop.table.update_spec().add_field("a_b", "truncate[10]").commit()
    lowest = kind.min + 8
    await shop.send({"a-b": lowest - 1, "id": 1}, {"a-b": lowest, "id": 2}, *others)
    assert (await shop.copy()).misfits == 1 + len(others)
    low, fitting, *_ = shop.rows("a_b", "id", "error", "raw_payload")
    assert (low["a_b"], low["id"]) == (None, 1) and "has no partition" in low["error"]
    assert json.loads(low["raw_payload"])["a-b"] == lowest - 1
    assert (fitting["a_b"], fitting["error"]) == (lowest, None)
    assert shop.table.scan("a_b < 0").to_arrow()["id"].to_pylist() == [2]


async def test_a_time_that_its_zone_moves_beyond_the_year_9999_does_not_fit(shop):
    await shop.send({"until": "9999-12-31T23:59:59-05:00"})
    added = await shop.copy(schema={"until": "timestamp[us, tz=UTC]"}, partition_by="day(until)")
    assert (added.rows, added.misfits) == (1, 1)


async def test_names_that_differ_after_a_nul_get_their_own_columns(shop):
    await shop.send({"a\0b": 1, "a\0c": 2})
    await shop.copy()
    assert shop.rows("a_b", "a_c", "error") == [{"a_b": 1, "a_c": 2, "error": None}]


async def copy_deep_avro(shop, depth):
    schema = '"int"'
    for level in range(depth):
        schema = json.dumps(record(f"Level{level}", a="?")).replace('"?"', schema)
    with serving() as registry:
        payload = registry.add({"schema": schema})["id"].to_bytes(5) + b"\x0e"
        await shop.send(payload)
        await shop.copy(schema_registry=registry.url)
    return payload


async def test_avro_that_is_too_deep_to_decode_keeps_its_payload(shop):
    payload = await copy_deep_avro(shop, 325)
    [row] = shop.rows("raw_payload", "error")
    assert row["raw_payload"] == payload and "depth of 200" in row["error"]


@pytest.mark.parametrize("depth", [70, 195])
async def test_a_deep_avro_schema_ends_in_json_text(shop, depth):
    await copy_deep_avro(shop, depth)
    [row] = shop.rows("a", "error")
    assert row["error"] is None and '{"a":7}' in str(row["a"])


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("timestamp[us, tz=UTC]", "2026-01-01T00:00:00.123456789Z"),
        ("timestamp[us, tz=UTC]", 1_700_000_000_123_456_789),
        ("timestamp[us, tz=UTC]", 1_700_000_000.1234567),
        ("date32", "2026-01-01T12:00:00Z"),
    ],
)
async def test_the_error_names_a_time_that_is_too_precise(shop, kind, value):
    await shop.send({"at": value}, {"at": "soon"})
    await shop.copy(schema={"at": kind})
    precise, unreadable = shop.rows("at", "error")
    assert precise["at"] is None
    assert "less precise" in precise["error"]
    assert "such as" in unreadable["error"]
