"""Records of different types can be told apart, in JSON and in tables."""

import io
import json
from dataclasses import replace

import pytest
from tests.unit.tables.schemas.kit import channel_with, consuming, record, table_of

import woodpecker as wp
from woodpecker.cli.channel.message_output import copy_out
from woodpecker.tables.arrow import payloads, sampling
from woodpecker.tables.arrow.avro_columns import declared_fields
from woodpecker.tables.arrow.builders import Options, PayloadBuilder
from woodpecker.tables.arrow.inference import Fields
from woodpecker.tables.arrow.notices import Notices
from woodpecker.tables.arrow.registry import RegistryDecoder
from woodpecker.tables.schemas.decoder import Decoder

pytestmark = pytest.mark.integration

NAME = "_record_name"
PAID, REFUNDED = record("Paid", id="long"), record("Refunded", id="long")
NAMES = ["shop.Paid", "shop.Refunded"]
ROWS = [{NAME: name, "id": 7} for name in NAMES]
# These are the two branches of a union, each with the id 7.
FIRST, SECOND = b"\0\x0e", b"\2\x0e"


async def as_json(registry, *messages):
    decoder = Decoder(registry.url)
    await decoder.load(messages)
    return [json.loads(decoder.payload(one)) for one in messages]


@pytest.fixture(params=["union", "two schemas"])
def events(request, registry):
    if request.param == "union":
        head = registry.head([PAID, REFUNDED])
        return [head + FIRST, head + SECOND]
    return [registry.head(schema) + b"\x0e" for schema in (PAID, REFUNDED)]


async def test_calls_from_before_records_had_names_still_work(registry, caplog):
    paid, refunded = (registry.head(schema) + b"\x0e" for schema in (PAID, REFUNDED))
    table = await table_of(registry, paid, paid, refunded, infer_rows=2)
    assert table["id"].to_pylist() == [7, 7, 7]
    event = registry.head(record("Event", what=[PAID, REFUNDED])) + SECOND
    table = await table_of(registry, event, schema={"what": "map<string, int64>"})
    assert table["what"].to_pylist() == [[("id", 7)]]
    assert caplog.text.count("is left out") == 2


async def test_json_names_each_of_several_records(registry, events):
    assert await as_json(registry, *events) == ROWS


@pytest.mark.parametrize(
    "options",
    [{}, {"infer_rows": 5}, {"infer_rows": "all"}, {"schema": {NAME: "string", "id": "int8"}}],
    ids=str,
)
async def test_a_table_names_each_of_several_records(registry, events, options):
    table = await table_of(registry, *events, **options)
    assert table.select([NAME, "id"]).to_pylist() == ROWS


async def test_a_given_schema_need_not_have_the_name(registry, events, caplog):
    table = await table_of(registry, *events, schema={"id": "int8"})
    assert table["id"].to_pylist() == [7, 7]
    assert NAME not in table.column_names
    assert f"'{NAME}' is left out" in caplog.text


async def test_a_record_that_comes_after_the_sample_widens_the_table(registry, monkeypatch):
    for module in (payloads, sampling):
        monkeypatch.setattr(module, "INFER_ROWS", 2)
    paid, refunded = (registry.head(schema) + b"\x0e" for schema in (PAID, REFUNDED))
    table = await table_of(registry, b'{"id":1}', paid, paid, refunded)
    assert table[NAME].to_pylist() == [None, "shop.Paid", *NAMES]


@pytest.mark.parametrize("options", [{}, {"infer_rows": 5}])
async def test_versions_of_one_record_get_no_name(registry, options):
    newer = record("Paid", id="long", by=["null", record("User", id="long")])
    messages = registry.head(PAID) + b"\x0e", registry.head(["null", newer]) + b"\2\x0e" + SECOND
    assert await as_json(registry, *messages) == [{"id": 7}, {"id": 7, "by": {"id": 7}}]
    assert NAME not in str((await table_of(registry, *messages, **options)).schema)


async def test_unions_are_named_at_any_depth(registry):
    schema = record(
        "Log",
        one=[PAID, REFUNDED],
        many={"type": "array", "items": NAMES},
        by_key={"type": "map", "values": record("Box", inner=NAMES)},
        empty=[record("On"), record("Off")],
        next=["null", "Log"],
    )
    body = SECOND + b"\4" + FIRST + SECOND + b"\0" + b"\2\2k" + FIRST + b"\0" + b"\2"
    value = {
        "one": ROWS[1],
        "many": ROWS,
        "by_key": {"k": {"inner": ROWS[0]}},
        "empty": {NAME: "shop.Off"},
    }
    message = registry.head(schema) + body + b"\2" + body + b"\0"
    assert await as_json(registry, message) == [value | {"next": value | {"next": None}}]
    table = await table_of(registry, message)
    assert table.select(list(value)).to_pylist(maps_as_pydicts="strict") == [value]
    assert json.loads(table["next"][0].as_py()) == value | {"next": None}


async def test_a_table_names_the_rows_from_before_a_field_became_a_union(registry):
    old = registry.head(record("Event", what=PAID)) + b"\x0e"
    new = registry.head(record("Event", what=[PAID, REFUNDED])) + SECOND
    assert (await table_of(registry, old, new))["what"].to_pylist() == ROWS


async def test_records_that_become_text_are_named(registry, events):
    table = await table_of(registry, *events, registry.head("long") + b"\2")
    assert list(map(json.loads, table["payload"].to_pylist())) == [*ROWS, 1]


async def test_a_field_keeps_its_name_if_that_is_the_name_of_the_column(registry):
    head = registry.head([record("Own", **{NAME: "long"}), PAID])
    assert await as_json(registry, head + FIRST) == [{f"_{NAME}": "shop.Own", NAME: 7}]


async def test_consume_can_name_records_before_it_has_seen_several(registry):
    out = io.BytesIO()
    async with channel_with(registry.head(PAID) + b"\x0e") as (client, _):
        await copy_out(client, replace(consuming(registry), names_records=True), out)
    assert json.loads(out.getvalue()) == ROWS[0]
    with pytest.raises(wp.InvalidRequest, match="--record-names needs --decode"):
        replace(consuming(registry), names_records=True, registry=None)


async def test_columns_that_always_name_records_hold_all_that_is_decoded(registry):
    messages = [
        registry.head(PAID) + b"\x0e",
        registry.head(record("Event", what=[PAID, REFUNDED])) + SECOND,
        registry.head({"type": "map", "values": "long"}) + b"\2\2k\x0e\0",
        registry.head(["null", "long", record("Ping")]) + b"\4",
        None,
    ]
    decoder = RegistryDecoder(registry.url, names_records=True)
    for batch in ([messages[0]], messages):
        values = (await decoder.decode(batch)).values
        declared = Fields(declared_fields(decoder.avro_schemas(batch)))
        options = Options(notices=Notices(""), is_given=False, ignore_unknown=False, is_exact=True)
        columns, misfits = PayloadBuilder(declared, options).build(values)
        assert misfits == []
        assert columns[0].to_pylist()[0] == "shop.Paid"
    assert values[1:] == [
        {NAME: "shop.Event", "what": ROWS[1]},
        {"payload": {"k": 7}},
        {NAME: "shop.Ping"},
        None,
    ]
