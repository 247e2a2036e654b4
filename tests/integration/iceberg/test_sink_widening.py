"""Every valid value has a column that SQL can read, whatever the first messages were like."""

import json
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import duckdb
import pytest
from pyiceberg.table.update.schema import UpdateSchema
from pyiceberg.types import DoubleType
from tests.docs import pages
from tests.unit.kafka.service_kit import batch
from tests.unit.tables.schemas.kit import UNKNOWN, logical, record, serving

import woodpecker as wp
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.tables.iceberg import conversion, fields, late_schemas


def cells(shop, *columns):
    return [tuple(row.values()) for row in shop.rows(*columns)]


async def test_prices_with_cents_after_a_whole_one_and_the_query_of_the_manual(shop):
    await shop.send({"total": 20})
    await shop.copy()
    await shop.send({"total": 0.5}, {"total": 3}, {"total": 2**63})
    assert (await shop.copy()).misfits == 0
    assert "total" not in shop.table.schema().column_names
    assert cells(shop, "total_long", "total_double", "total_decimal_0") == [
        (20, None, None), (None, 0.5, None), (3, None, None), (None, None, 2**63),
    ]  # fmt: skip
    query, _ = pages.blocks("docs/reference/sinks.md", "sql", section="When a type changes")
    with duckdb.connect() as database:
        database.register("orders", shop.table.scan().to_arrow())
        assert database.sql(query.replace("lake.shop.", "")).fetchall() == [(23.5,)]


async def test_a_column_that_an_earlier_sink_has_split_is_renamed_at_the_start(shop, caplog):
    await shop.send({"total": 20})
    await shop.copy()
    with shop.table.update_schema() as update:
        update.update_column("total", doc="In euros")
        update.add_column(
            "total_double", DoubleType(), 'Other values (double) of the field "total"'
        )
    await shop.copy()
    assert "total is now called total_long" in caplog.text
    comment = shop.table.schema().find_field("total_long").doc
    assert comment == 'The field "total" (only this type). In euros'

    # The user's own name stays, and no other field takes the one that old queries use.
    shop.table.update_schema().rename_column("total_long", "whole").commit()
    await shop.send({"total": 3, "Total": 4})
    await shop.copy()
    assert cells(shop, "whole", "Total_2") == [(20, None), (3, 4)]


async def test_split_columns_can_be_joined_as_the_manual_says(shop):
    for total in (20, 9.5):
        await shop.send({"total": total})
        await shop.copy()
    with shop.table.update_schema() as update:
        update.add_column("total", DoubleType())
        update.delete_column("total_long").delete_column("total_double")
    await shop.send({"total": 3}, {"total": 0.5})
    await shop.copy()
    assert cells(shop, "total")[2:] == [(3,), (0.5,)]


async def test_a_sink_that_dies_before_it_renames_has_committed_no_split_value(shop, monkeypatch):
    await shop.send({"total": 20})
    await shop.copy()
    await shop.send({"total": 9.5})
    with monkeypatch.context() as patch:
        patch.setattr(UpdateSchema, "rename_column", lambda *_: 1 / 0)
        with pytest.raises((ZeroDivisionError, wp.WoodpeckerError)):
            await shop.copy()
    assert cells(shop, "total") == [(20,)]
    await shop.copy()
    assert cells(shop, "total_long", "total_double") == [(20, None), (None, 9.5)]


async def test_a_running_sink_renames_what_another_one_has_split(shop):
    await shop.send({"total": 20})
    async with shop.copying() as task:
        await shop.caught_up(task)
        comment = 'Other values (double) of the field "total"'
        shop.table.update_schema().add_column("total_double", DoubleType(), comment).commit()
        for total in (1, 9.5):
            await shop.send({"total": total})
            await shop.caught_up(task)
    assert cells(shop, "total_long", "total_double") == [(20, None), (1, None), (None, 9.5)]


async def test_regular_json_stays_on_the_fast_path_beside_extra_columns(shop, monkeypatch):
    await shop.send({"total": 1, "items": [{"price": 1}]})
    await shop.copy()
    await shop.send({"total": 1.5, "items": [{"price": 1.5}, {"price": "?", "tags": []}]})
    await shop.copy()
    monkeypatch.delattr(conversion.Conversion, "_one_by_one")
    await shop.send({"total": 2.5, "items": [{"price": 2}, None, {"price": 2.5}]}, {"total": 2.0})
    await shop.copy()
    *_, first, second = shop.rows()
    assert (first["total_long"], first["total_double"]) == (None, 2.5)
    assert (second["total_long"], second["total_double"]) == (2, None)
    prices = [one and (one["price_long"], one["price_double"]) for one in first["items"]]
    assert prices == [(2, None), None, (None, 2.5)]


async def test_a_value_of_another_kind_is_an_error_but_can_be_read(shop):
    await shop.send({"total": 1, "tags": [1], "user": {"id": 1}})
    await shop.copy()
    await shop.send({"total": "n/a"}, {"tags": [1, "a"]}, {"user": 7}, {"tags": [1, 2.5]})
    assert (await shop.copy()).misfits == 3
    assert cells(shop, "total_json", "tags_json", "user_json", "tags_double")[1:] == [
        ('"n/a"', None, None, None),
        (None, '[1,"a"]', None, None),
        (None, None, "7", None),
        (None, None, None, [1, 2.5]),
    ]


async def test_a_type_that_the_user_chose_is_not_widened(shop):
    await shop.send({"n": 1.5})
    assert (await shop.copy(schema={"n": "int64"})).misfits == 1
    assert cells(shop, "n", "n_json") == [(None, "1.5")]


async def test_a_field_may_have_the_name_of_an_extra_column(shop):
    for payload in ({"n": 1}, {"n": 1.5, "tags": []}, {"n_double": 7, "other_fields": 8}):
        await shop.send(payload)
        assert (await shop.copy()).misfits == 0
    assert cells(shop, "n_double", "other_fields", "n_double_2", "other_fields_2")[1:] == [
        (1.5, '{"tags":[]}', None, None),
        (None, None, 7, 8),
    ]


async def test_new_versions_of_an_avro_schema_widen_types(shop):
    def decimal(scale):
        return logical("bytes", "decimal", precision=12, scale=scale)

    old = record("Order", weight="int", rate=decimal(2), note="string", code=["null", "long"])
    new = record("Order", weight="double", rate=decimal(4), note="bytes", code=["long", "string"])
    first = {"weight": 2, "rate": Decimal("1.25"), "note": "a", "code": 1}
    second = {"weight": 2.5, "rate": Decimal("1.2575"), "note": b"\xff", "code": "x"}
    with serving() as registry:
        for schema, value in ((old, first), (new, second)):
            await shop.send(registry.avro(schema, value))
            assert (await shop.copy(schema_registry=registry.url)).misfits == 0
    extras = "weight_double", "rate_decimal_4", "note_binary", "code_string"
    assert cells(shop, "weight_long", "rate_decimal_2", "note_string", "code_long", *extras) == [
        (*first.values(), *[None] * 4),
        (*[None] * 4, *second.values()),
    ]


async def test_keys_that_arrive_a_few_at_a_time_leave_room_for_other_fields(shop):
    level = dict.fromkeys("abcdef", 1)
    for first in range(0, 180, 60):
        articles = ({f"A{number}": level} for number in range(first, first + 60))
        await shop.send(*({"stock": {"articles": one}} for one in articles))
        assert (await shop.copy()).misfits == 0
    await shop.send({"region": "north", "stock": {"shelf": 4}})
    await shop.copy()
    *_, keyed, ordinary = shop.rows()
    assert json.loads(keyed["stock"]["articles"]["other_fields"]) == {"A179": level}
    assert (ordinary["region"], ordinary["stock"]["shelf"]) == ("north", 4)
    assert len(shop.table.schema().field_ids) < 300


async def test_a_full_table_still_takes_every_value(shop, monkeypatch):
    await shop.send({"n": 1, "user": {"id": 1}})
    await shop.copy()
    monkeypatch.setattr(fields, "MAX_COLUMNS", 2)
    monkeypatch.setattr(fields, "SPARE_COLUMNS", 0)
    payload = {"n": 1.5, "user": {"id": 2, "name": "Ada"}, "new": True}
    await shop.send(payload)
    await shop.copy()
    assert json.loads(shop.rows()[1]["other_fields"]) == payload


async def test_a_declared_record_may_have_more_than_200_fields(shop):
    with serving() as registry:
        for width in (200, 201):
            values = {f"c{number}": 7 for number in range(width)}
            event = record("Envelope", after=record("Value", **dict.fromkeys(values, "long")))
            await shop.send(registry.avro(event, {"after": values}))
            await shop.copy(schema_registry=registry.url)
        await shop.copy(schema_registry=registry.url, table="shop.anew")
    anew = shop.catalog.load_table("shop.anew").scan().to_arrow()["after"].to_pylist()
    assert shop.rows()[1]["after"] == anew[1] == values


async def test_a_bare_decimal_keeps_its_payload_if_it_has_two_readings(shop, caplog):
    with serving() as registry:
        head = registry.head(logical("bytes", "decimal", precision=10, scale=2))
        await shop.send(head + (517).to_bytes(2), head + (1234).to_bytes(2))
        assert (await shop.copy(schema_registry=registry.url)).misfits == 0
    assert cells(shop, "payload", "raw_payload") == [
        (Decimal("5.17"), head + b"\2\5"),
        (Decimal("12.34"), None),
    ]
    assert "without a length" in caplog.text


@pytest.mark.parametrize("is_key", [False, True])
async def test_a_registry_that_lags_decides_no_row(shop, monkeypatch, is_key):
    monkeypatch.setattr(late_schemas, "PATIENCE_MS", 60_000.0)
    with serving() as registry:
        framed = registry.avro(record("Order", n="long"), {"n": 7})
        await shop.send(wp.Message(b"{}", key=framed) if is_key else framed)
        page = registry.pages.pop("/schemas/ids/1")
        async with shop.copying(schema_registry=registry.url) as task:
            await shop.wait_for(lambda: len(registry.requests) > 4)
            registry.pages["/schemas/ids/1"] = page
            await shop.caught_up(task)
    [row] = shop.rows()
    assert row["error"] is None
    assert row["decoded_key"] == '{"n":7}' if is_key else row["n"] == 7


async def test_a_schema_that_never_comes_is_waited_for_only_once(shop, monkeypatch, caplog):
    with serving() as registry:
        await shop.send(UNKNOWN)
        async with shop.copying(schema_registry=registry.url) as task:
            await shop.caught_up(task)
            monkeypatch.setattr(late_schemas, "PATIENCE_MS", 3_600_000.0)
            await shop.send(UNKNOWN)
            await shop.caught_up(task)
    assert cells(shop, "raw_payload") == [(UNKNOWN,)] * 2
    assert caplog.text.count("lacks schema 99") == 1


async def test_a_running_sink_waits_out_a_gateway_in_front_of_the_registry(shop):
    with serving() as registry:
        await shop.send(registry.avro(record("Order", n="long"), {"n": 7}))
        registry.status = 404
        async with shop.copying(schema_registry=registry.url) as task:
            await shop.wait_for(lambda: len(registry.requests) > 2 or task.done())
            registry.status = 200
            await shop.caught_up(task)
    assert cells(shop, "n", "error") == [(7, None)]


async def test_a_null_header_an_empty_key_and_an_early_time_are_kept(shop):
    kafka = shop.service.connect()
    records = [Record(0, -86_400_000, b"", b"a", ((b"reason", None),)), Record(1, 5, None, b"b")]
    await kafka.produce("orders", pack(records, base_offset=0))
    await kafka.produce("orders", batch(b"c", time_ms=-(2**60)))
    await shop.copy(payload="binary")
    odd, plain, invalid = shop.rows()
    assert (odd["key"], plain["key"], odd["error"]) == (b"", None, None)
    assert odd["headers"] == [{"name": b"reason", "value": None}]
    assert odd["kafka_time"] == datetime(1969, 12, 31, tzinfo=UTC)
    assert invalid["kafka_time"] is None and "outside the years" in invalid["error"]


async def test_the_last_second_of_a_year_before_1970_is_in_that_year(shop):
    units = "year", "month", "day", "hour"
    last = datetime(1965, 12, 31, 23, 59, 59, 999_000, tzinfo=UTC)
    moments = last, last + timedelta(milliseconds=1)
    await shop.send(*(dict.fromkeys(units, one.isoformat()) for one in moments))
    schema = dict.fromkeys(units, "timestamp[us, tz=UTC]")
    await shop.copy(schema=schema, partition_by=", ".join(f"{one}({one})" for one in units))
    day = (date(1966, 1, 1) - date(1970, 1, 1)).days
    found = [
        [task.file.partition[at] for at in range(4)] for task in shop.table.scan().plan_files()
    ]
    assert sorted(found) == [[-5, -49, day - 1, day * 24 - 1], [-4, -48, day, day * 24]]
    assert len(shop.table.scan("day < '1966-01-01T00:00:00+00:00'").to_arrow()) == 1
