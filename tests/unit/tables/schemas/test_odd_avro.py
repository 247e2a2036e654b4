"""Schemas and values that real producers write, although fastavro or Python refuses them."""

import io
import json
from decimal import Decimal

import fastavro
import pytest
from tests.unit.tables.schemas.kit import decoded, logical, record, table_of

import woodpecker as wp

pytestmark = pytest.mark.integration

NEVER = 2**63 - 1
OUT_OF_RANGE = [
    ("long", "timestamp-millis", NEVER),
    ("long", "timestamp-micros", -NEVER),
    ("long", "local-timestamp-millis", 253_402_300_800_000),
    ("long", "local-timestamp-micros", NEVER),
    ("int", "date", 2**31 - 1),
    ("int", "date", -719_163),
    ("int", "time-millis", -1),
    ("long", "time-micros", 86_400_000_000),
]


def written(registry, schema, plain, value):
    """Return a message of ``schema``, whose bytes are written with the schema ``plain``."""
    body = io.BytesIO()
    fastavro.schemaless_writer(body, plain, value)
    return registry.head(schema) + body.getvalue()


@pytest.mark.parametrize(
    ("attributes", "unscaled", "number"),
    [
        ({"precision": 64, "scale": 127}, 19 * 10**125, "0.19"),
        ({"precision": 2, "scale": 5}, 19, "0.00019"),
        ({"precision": 5, "scale": -2}, 19, "1900"),
        ({"precision": "5", "scale": "2"}, -19, "-0.19"),
        ({"precision": 0}, 19, "19"),
        ({"precision": 9, "scale": 1, "type": "fixed", "name": "Small", "size": 1}, 19, "1.9"),
    ],
)
async def test_an_invalid_decimal_keeps_its_exact_value(registry, attributes, unscaled, number):
    kind = logical("bytes", "decimal") | attributes
    plain = {name: kind[name] for name in ("type", "name", "size") if name in kind}
    value = {"rate": unscaled.to_bytes(unscaled.bit_length() // 8 + 1, signed=True)}
    message = written(registry, record("Tax", rate=kind), record("Tax", rate=plain), value)
    printed = json.loads(await decoded(registry.url, message), parse_float=Decimal)
    assert printed == {"rate": Decimal(number)}
    assert Decimal((await table_of(registry, message))["rate"][0].as_py()) == Decimal(number)


async def test_what_plays_no_part_in_reading_does_not_refuse_a_schema(registry):
    schema = record(
        "Shirt",
        size={"type": "enum", "name": "Size", "symbols": ["a-b", "Größe"], "default": "none"},
        again={"type": "Size"},
        vague=logical("bytes", "decimal", precision="many", scale=2),
        huge=logical("bytes", "decimal", precision=5, scale=10**30),
        misplaced=logical("long", "decimal", precision=1, scale=2),
    )
    schema["fields"][0]["aliases"] = "groesse"
    message = registry.head(schema) + b"\2" + b"\0" + b"\2x" + b"\2y" + b"\x0e"
    value = {"size": "Größe", "again": "a-b", "vague": b"x", "huge": b"y", "misplaced": 7}
    assert (await table_of(registry, message)).select(list(value)).to_pylist() == [value]


@pytest.mark.parametrize(("unscaled", "text"), [(1234, b"12.34"), (517, b"5.17"), (-1, b"-0.01")])
async def test_a_bare_decimal_has_no_length(registry, unscaled, text):
    schema = logical("bytes", "decimal", precision=10, scale=2)
    message = registry.avro(schema, unscaled.to_bytes(2, signed=True))
    assert await decoded(registry.url, message) == text


async def test_a_given_schema_gains_no_second_names(registry, caplog):
    schema = {"h": "struct<ETag: string, etag: string>"}
    table = await table_of(registry, b'{"h": {"ETag": "a", "etag": "b"}}', schema=schema)
    assert table["h"].to_pylist() == [{"ETag": "a", "etag": "b"}]
    assert "only in case" in caplog.text


async def test_the_schema_bytes_has_no_length(registry):
    values = [b"\x06abc", b"%PDF-1.7", b"", bytes(64), bytes(20_000)]
    messages = [registry.avro("bytes", value) for value in values]
    optional = registry.avro(["null", "bytes"], b"abc")
    assert (await table_of(registry, *messages, optional))["payload"].to_pylist() == [
        *values,
        b"abc",
    ]


@pytest.mark.parametrize(("kind", "name", "number"), OUT_OF_RANGE)
async def test_a_time_out_of_range_is_printed_as_its_number(registry, kind, name, number):
    message = written(registry, logical(kind, name), kind, number)
    assert await decoded(registry.url, message) == b"%d" % number


@pytest.mark.parametrize("options", [{}, {"infer_rows": 5}])
async def test_a_time_out_of_range_costs_only_its_own_cell(registry, options):
    def schema(time):
        return record("Deal", id="int", until=time, terms={"type": "array", "items": term(time)})

    def term(time):
        return record("Term", id="int", end=["null", time])

    def deal(number, until):
        value = {"id": number, "until": until, "terms": [{"id": number, "end": until}]}
        return written(registry, schema(logical("long", "timestamp-millis")), schema("long"), value)

    messages = deal(1, 0), deal(2, NEVER), deal(3, 0)
    good, bad, _ = (await table_of(registry, *messages, errors="null", **options)).to_pylist()
    assert (good["until"].year, good["error"]) == (1970, None)
    assert (bad["id"], bad["until"], bad["terms"]) == (2, None, [{"id": 2, "end": None}])
    assert f"'until' is {NEVER}" in bad["error"]
    assert f"'terms.end' is {NEVER}" in bad["error"]
    with pytest.raises(wp.InvalidRequest, match=r"offset 1.*'until'.*years 1 to 9999"):
        await table_of(registry, *messages)
    table = await table_of(registry, *messages, infer_rows="all")
    assert table["until"][1].as_py() == str(NEVER)


async def test_a_number_beyond_its_type_costs_only_its_own_cell(registry):
    def schema(number):
        return record("Stock", id="int", count=number, by_shop={"type": "map", "values": number})

    value = {"id": 1, "count": 2**40, "by_shop": {"a": 2**40, "b": 2}}
    message = written(registry, schema("int"), schema("long"), value)
    (row,) = (await table_of(registry, message, errors="null")).to_pylist()
    assert (row["id"], row["count"], row["by_shop"]) == (1, None, [("a", None), ("b", 2)])
    assert "'count'" in row["error"]
    assert "'by_shop'" in row["error"]
