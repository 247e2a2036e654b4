"""Tables keep the values of irregular JSON, and say what they could not keep."""

import asyncio
import json
import math
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.unit.cli.kit import Cli
from tests.unit.kafka.service_kit import a_service

import woodpecker as wp
from woodpecker.cli.common.formats import Output
from woodpecker.cli.common.table_output import write_table
from woodpecker.tables.arrow import json_columns, sampling
from woodpecker.testing.virtual import on_virtual_time

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)
MICROSECONDS = "timestamp[us, tz=UTC]"


@pytest.fixture
def stream_of():
    with wp.blocking.connect("memory://", background=False) as client:
        log = client.create_log("events")

        def make(*payloads, payload="json", **arguments):
            start = log.tail()
            with log.open_writer() as writer:
                writer.append_many([text.encode() for text in payloads])
            return log.to_arrow(start, payload=payload, **arguments)

        yield make


@pytest.fixture
def read(stream_of):
    def columns(*payloads, **arguments):
        table = pa.table(stream_of(*payloads, **arguments))
        table.validate(full=True)
        pq.write_table(table, pa.BufferOutputStream())
        return table.drop_columns(["seq", "time", "headers"]).to_pydict()

    return columns


@pytest.fixture
def small_sample(monkeypatch):
    monkeypatch.setattr(sampling, "INFER_ROWS", 2)
    monkeypatch.setattr(sampling, "DECODED_ROWS", 1)


def field(*values):
    return [f'{{"v": {value}}}' for value in values]


def test_a_field_of_several_types_is_kept_as_text(read, caplog):
    payloads = field('"a"', 1769861400, "1.10", "true", "null", '{"b": [1e3, null]}')
    texts = ["a", "1769861400", "1.10", "true", None, '{"b":[1e3,null]}']
    assert read(*payloads, schema={"v": "string"}) == {"v": texts}
    assert read(payloads[0], *payloads[3:]) == {"v": [texts[0], *texts[3:]]}
    assert read(*payloads, schema={"v": pa.json_()}) == {"v": ['"a"', *texts[1:]]}
    assert caplog.text.count("'v' is kept as text") == 1


@pytest.mark.parametrize(
    ("values", "odd"),
    [
        ((9, 10, '"n/a"', 11), '"n/a"'),
        (('"n/a"', 9.5, 10), '"n/a"'),
        (("[9]", "[10]", '["n/a"]'), '"n/a"'),
        (('"n/a"', '"n/a"', '"n/a"', 9), "9"),
        (('"n/a"', "true", 9), "9"),
    ],
)
@pytest.mark.parametrize("options", [{}, {"infer_rows": "all"}])
def test_numbers_never_become_text_by_themselves(stream_of, values, odd, options):
    with pytest.raises(wp.InvalidRequest, match=f"'v' is {odd}, .*Give a schema.*errors='null'"):
        stream_of(*field(*values), **options).read_all()


def test_nor_do_they_after_the_sample(stream_of, read, small_sample):
    with pytest.raises(pa.ArrowException, match=r"'v' is 9.*infer_rows='all'"):
        read(*field("null", "null", 9, 10))
    assert stream_of(*field("null", "null", 9, 10)).read_all()["v"].to_pylist()[2:] == [9, 10]
    with pytest.raises(wp.InvalidRequest, match="n/a"):
        stream_of(*field(9, 10, '"n/a"')).read_all()
    assert read(*field(9, 10, '"n/a"'), errors="null")["v"] == [9, 10, None]


def test_a_warning_is_repeated_for_only_a_few_fields(read, caplog):
    read(*(json.dumps(dict.fromkeys(range(50), value)) for value in (True, "a")))
    assert caplog.text.count("is kept as text") == 10
    assert caplog.text.count("Further such fields") == 1


@pytest.mark.parametrize("colon", ["\\u003a", "\\u003A"])
def test_an_escaped_colon_does_not_hide_a_repeated_field(read, colon):
    found = read(f'{{"a": 1, "a": "{colon}"}}', f'{{"a": "{colon}"}}', errors="null")
    assert found["a"] == [None, ":"]
    assert "twice" in found["error"][0]


def test_an_odd_value_costs_only_its_own_cell(read):
    usual = '{"id": 1, "o": {"n": [1], "s": "a"}}'
    odd = '{"id": 2, "o": {"n": [2, "n/a"], "s": "\\ud83d"}, "new": 1}'
    found = read(usual, '{"id": 3, "id": 4}', odd, errors="null", infer_rows=1)
    assert found["id"] == [1, None, 2]
    assert found["o"][2] == {"n": [2, None], "s": None}
    assert "twice" in found["error"][1]
    for reason in ("'o.n' is \"n/a\"", "'o.s' is not valid UTF-8", "'new' is not in the schema"):
        assert reason in found["error"][2]


def test_an_object_without_a_required_field_is_null(read):
    inner = pa.struct([pa.field("id", pa.int64(), nullable=False)])
    schema = pa.schema([pa.field("v", inner, nullable=False)])
    found = read(*field('{"id": 1}', "{}", '{"id": "a"}'), "{}", "", schema=schema, errors="null")
    assert found["v"] == [{"id": 1}, None, None, None, None]
    assert list(map(bool, found["error"])) == [False, True, True, True, False]


def test_names_that_differ_in_case_cause_a_warning(read, caplog):
    found = read('{"userId": 1}', '{"userID": 2, "in": [{"a": 1, "A": 2}]}')
    assert (found["userId"], found["userID"]) == ([1, None], [None, 2])
    assert "'userID' differs from 'userId'" in caplog.text
    assert "'in.A' differs from 'in.a'" in caplog.text


def test_a_blank_payload_is_a_row_of_nulls(read):
    assert read('{"id": 1}', "", " \r\n") == {"id": [1, None, None]}


@pytest.mark.deep
@pytest.mark.parametrize(
    ("kind", "expected", "forms"),
    [
        ("date32", NOON.date(), ['"2026-01-31"', 20260131, '"20260131"', '"2026/01/31"', 20484]),
        ("date64", NOON.date(), ['"2026-01-31+01:00"', 20260131, 1769817600000]),
        (MICROSECONDS, NOON, ['"2026-01-31 12:00"', '"2026-01-31T13:00:00+01:00"', 1769860800]),
        (MICROSECONDS, NOON, ['"Sat, 31 Jan 2026 12:00:00 GMT"', '"1769860800000000000"']),
        ("timestamp[ms, UTC]", NOON.replace(microsecond=123000), [1769860800123, 1769860800.123]),
        ("time32[s]", time(12), ['"12:00:00"', 43200]),
        ("duration[s]", timedelta(seconds=90), ['"PT90S"', 90]),
        ("int8", 20, [20, "20.0", "2e1"]),
        ("float", 1234567.89, [1234567.89]),
        ("decimal128(10, 2)", Decimal("1.10"), ["1.1", '"1.10"', "1.1000"]),
        ("map<string, list<int64>>", [("a", [1])], ['{"a": [1]}']),
    ],
)
def test_a_type_reads_its_usual_forms(read, caplog, kind, expected, forms):
    for payload in field(*forms):
        assert read(payload, schema={"v": kind}) == {"v": [expected]}
        # The blank payload keeps the batch from Arrow's parser.
        assert read(payload, "", schema={"v": kind}) == {"v": [expected, None]}
    assert not caplog.text


@pytest.mark.parametrize(
    ("kind", "said", "values"),
    [
        ("date32", 'such as "2026-01-31"', ['"01/02/2026"', 20261331, "true"]),
        (MICROSECONDS, "Unix time", ['"noon"', 20260131, "1e999999999", "NaN", "[]"]),
        ("int8", "int8", [128, 1.5, "true", '"1"', "NaN", "1e999999999"]),
        ("float32", "float", ["1e60", "true"]),
        ("decimal128(4, 2)", "decimal", [1.234, 100, '"NaN"']),
    ],
)
def test_an_error_names_the_field_the_value_and_the_expected_form(read, kind, said, values):
    for value in values:
        [error] = read(*field(value), schema={"v": kind}, errors="null")["error"]
        assert f"'v' is {value}" in error and said in error


def test_a_given_type_that_loses_digits_causes_a_warning(read, caplog):
    found = read(*field('"2026-01-31T12:00:00.123456+00:00"'), schema={"v": "timestamp[ms, UTC]"})
    assert found == {"v": [NOON.replace(microsecond=123000)]}
    assert "truncated" in caplog.text
    assert read(*field(2**53 + 1), schema={"v": "float64"}) == {"v": [2.0**53]}
    assert "rounds" in caplog.text


@pytest.mark.parametrize(
    ("usual", "late", "expected"),
    [
        (20, "20.0", 20),
        (20, 2**64 - 1, 2**64 - 1),
        (-1, 2**64 - 1, Decimal(2**64 - 1)),
        (20, 10**40, str(10**40)),
        (20, "-Infinity", -math.inf),
        (0.5, "0.10000000000000000555", 0.1),
        (0.5, 2**53 + 1, str(2**53 + 1)),
        (0.5, "1.000000000000000001", "1.000000000000000001"),
        (0.5, 10**30 + 1, str(10**30 + 1)),
        (2**64 - 1, -1, Decimal(-1)),
        (0.5, "1e-400", "1e-400"),
        pytest.param(0.5, f"0.{1:0400}", f"0.{1:0400}", id="400 zeros"),
    ],
)
def test_a_late_number_is_never_rounded(stream_of, small_sample, usual, late, expected):
    options = {}
    if isinstance(expected, str):
        with pytest.raises(wp.InvalidRequest, match=r"cannot hold that.*Give a schema"):
            stream_of(*field(usual, usual, late)).read_all()
        options = {"schema": {"v": "string"}}
    found = stream_of(*field(usual, usual, late), **options).read_all()["v"][2].as_py()
    assert (found, type(found)) == (expected, type(expected))


def test_a_consumer_is_told_the_mildest_remedy_for_a_late_change(stream_of, read, small_sample):
    payloads = [*field(1, 2), '{"new": 3}', *field("NaN")]
    stream = stream_of(*payloads)
    assert stream.read_all()["new"].to_pylist() == [None, None, 3, None]
    with pytest.raises(
        pa.ArrowException, match=r"'new'.*infer_rows='all'.*unknown_fields='ignore'"
    ):
        pa.table(stream)
    with pytest.raises(pa.ArrowException, match=r"'v' is NaN.*infer_rows='all'"):
        read(*payloads, unknown_fields="ignore")
    assert math.isnan(read(*payloads, infer_rows="all")["v"][3])


def test_an_irregular_sample_is_extended_to_the_whole_range(read, small_sample):
    assert read(*field("true", '"a"'), '{"new": 3}')["new"] == [None, None, 3]


def test_objects_beyond_the_limit_of_fields_become_text(read):
    wide = {f"k{number}": number for number in range(2001)}
    found = read(json.dumps({"user": {"id": 7}, "scores": wide}))
    assert (found["user"], json.loads(found["scores"][0])) == ([{"id": 7}], wide)
    found = read(json.dumps(wide))
    assert (found["k1999"], found["other_fields"]) == ([1999], ['{"k2000":2000}'])


def test_rows_that_do_not_fit_are_not_parsed_again_and_again(read, monkeypatch):
    calls, parse = [], json_columns.arrow_json.read_json
    monkeypatch.setattr(
        json_columns.arrow_json, "read_json", lambda *given: calls.append(1) or parse(*given)
    )
    found = read(*['{"v": 1, "new": 2}'] * 5000, schema={"v": "int64"}, errors="null")
    assert found["v"] == [1] * 5000 and all(found["error"])
    assert len(calls) == 1


def test_a_decode_function_gives_typed_columns(read):
    values = {
        "bytes": b"\xff",
        "price": Decimal("1.10"),
        "at": NOON,
        "local": NOON.replace(tzinfo=None),
        "day": date(1815, 12, 10),
        "clock": time(12),
        "took": timedelta(seconds=1.5),
        "in": {"ratios": [0.1]},
    }
    found = read("a", "b", payload="binary", decode={b"a": values}.get)
    assert found == {name: [value, None] for name, value in values.items()}
    assert read(*field("[NaN]", "true"), decode=json.loads) == {"v": ["[NaN]", "true"]}


def test_a_decode_function_may_wait_and_fail(stream_of, read):
    @dataclass
    class Reading:
        celsius: int

    async def decode(payload):
        await asyncio.sleep(0)
        return Reading(int(payload))

    assert read("20", "warm", decode=decode, errors="null")["celsius"] == [20, None]
    with pytest.raises(wp.InvalidRequest, match=r"seq 3 .* raised ValueError: .*warm"):
        stream_of("20", "warm", decode=decode).read_all()
    with pytest.raises(wp.InvalidRequest, match="returned int instead of a dict"):
        stream_of("20", decode=int).read_all()
    with pytest.raises(wp.InvalidRequest, match="give a function"):
        stream_of("20", decode="avro")


@on_virtual_time
async def test_short_partitions_leave_their_share_of_the_sample_to_the_others():
    async with a_service() as service:
        channel = await service.native.create_channel("events", partitions=16)
        async with channel.partition(0).producer() as producer:
            await producer.send_many([b'{"a": 1}'] * 700 + [b'{"a": 1, "b": 2}'])
        assert "b" in (await channel.to_arrow(payload="json")).schema.names
        assert "b" not in (await channel.to_arrow(payload="json", infer_rows=700)).schema.names


@pytest.fixture
def export(tmp_path):
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", "orders")
    order = b'{"total": 1234567.89, "user": {"id": 7}, "at": 1769860800000, "dc:tags": ["a"]}\n'
    cli.append("orders", order * 2 + b"\n", tmp_path)
    return lambda *flags: cli("read", "orders", "--format=parquet", "--payload=json", *flags)


def test_the_command_accepts_types_with_arguments(export):
    fields = "total:decimal128(10, 2),at:timestamp[ms, tz=UTC], dc:tags:list<string>,user:struct<id: int8>"
    table = pq.read_table(pa.BufferReader(export("--schema", fields).stdout_bytes))
    row = [column[0].as_py() for column in table.columns[3:]]
    assert row == [Decimal("1234567.89"), NOON, ["a"], {"id": 7}]
    assert "with commas" in export("--schema", "state:string;total:float64").stderr
    assert [export("--infer-rows", n).exit_code for n in ("all", "1", "0", "x")] == [0, 0, 2, 2]


def test_the_command_reports_misfits_and_unused_fields(export, caplog):
    done = export("--schema", "total:float,At:string,user.id:int64", "--errors=null")
    assert pq.read_table(pa.BufferReader(done.stdout_bytes))["total"][0].as_py() == 1234567.89
    assert "2 rows had values that did not fit" in done.stderr
    assert "'At' of the schema is null in every row" in caplog.text
    assert "struct<id: TYPE>" in caplog.text
    assert "'total'" not in caplog.text


async def test_an_export_starts_again_only_in_a_file_of_its_own(
    tmp_path, small_sample, monkeypatch
):
    monkeypatch.setattr("woodpecker.tables.arrow.stream.BATCH_ROWS", 1)
    path = tmp_path / "events.parquet"
    async with wp.connect("memory://") as client:
        log = await client.create_log("events")
        async with log.open_writer() as writer:
            for payload in field(1, 2, 2.5):
                await writer.append(payload.encode())
        with path.open("wb") as out:
            await write_table(log.to_arrow(payload="json"), Output.PARQUET, None, out)
        assert pq.read_table(path)["v"].to_pylist() == [1, 2, 2.5]
        before = path.read_bytes()
        with path.open("ab") as out, pytest.raises(wp.InvalidRequest, match="infer_rows='all'"):
            await write_table(log.to_arrow(payload="json"), Output.PARQUET, None, out)
        assert path.read_bytes().startswith(before)
