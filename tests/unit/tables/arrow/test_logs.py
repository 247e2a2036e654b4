"""Logs as tables: ranges, payload forms, and what happens to payloads that do not fit."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from itertools import product
from types import SimpleNamespace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker import blocking
from woodpecker.cli.common import table_flags
from woodpecker.log.read.reader_walk import Walk
from woodpecker.tables.arrow import stream
from woodpecker.tables.arrow.json_columns import JsonParser


@pytest.fixture
def log():
    with blocking.connect("memory://", background=False) as client:
        yield client.create_log("orders")


def write(log, *blocks):
    with log.open_writer() as writer:
        for block in blocks:
            writer.append_many(block)


def column(source, name):
    return pa.table(source)[name].to_pylist()


def at(second):
    return datetime.fromtimestamp(second, UTC)


@pytest.mark.parametrize("batch_rows", [1, 1000])
def test_every_range_has_the_entries_that_reading_gives(log, monkeypatch, batch_rows):
    monkeypatch.setattr(stream, "BATCH_ROWS", batch_rows)
    headers = {4: [("a", "1"), ("a", b"\xff")]}
    entries = [wp.Entry(b"x" * n, headers=headers.get(n), timestamp_us=n * 10**6) for n in range(9)]
    write(log, entries[:3], entries[3:6], entries[6:])
    for start in ("earliest", "latest", 1, 4, -2, at(5), at(99), log.cursor("c", start=2)):
        for end in (None, "tail", 0, 5, 99, at(7), at(99)):
            expected = [
                {
                    "seq": entry.seq,
                    "time": at(entry.timestamp_us / 1e6),
                    "headers": [{"name": name, "value": value} for name, value in entry.headers],
                    "payload": entry.payload,
                }
                for entry in log.read(start, end)
            ]
            table = log.to_arrow(start, end).read_all()
            table.validate(full=True)
            assert table.to_pylist() == expected, (start, end)


def test_each_consumer_reads_the_same_range_afresh(log):
    write(log, [b"a", b"b"])
    table = log.to_arrow(-1, payload="text")
    write(log, [b"later"])
    assert column(table, "payload") == column(table, "payload") == ["b"]


def test_batches_are_bounded_and_an_abandoned_stream_frees_its_reader(log, monkeypatch):
    write(log, *[[bytes(1 << 20)]] * 9)
    assert [len(batch) for batch in log.to_arrow()] == [4, 4, 1]
    closed, close = asyncio.Event(), Walk._close_source
    reader = pa.RecordBatchReader.from_stream(log.to_arrow())
    reader.read_next_batch()

    async def closing(walk):
        await close(walk)
        closed.set()

    monkeypatch.setattr(Walk, "_close_source", closing)
    del reader
    log._portal.call(asyncio.wait_for(closed.wait(), 30))


def test_an_inferred_schema(log):
    write(
        log,
        [
            b'{"n": 1, "time": "2013-01-01", "payload_time": 1, "Seq": 2, "none": null, "e": {}}',
            b'\xef\xbb\xbf{\r\n  "n": 2.5,\n  "in": [{"a": 1}, {"b": true}]\n}\n',
        ],
    )
    table = pa.table(log.to_arrow(payload="json")).drop_columns(["seq", "time", "headers"])
    assert {field.name: str(field.type) for field in table.schema} == {
        "n": "double",
        "payload_payload_time": "string",
        "payload_time": "int64",
        "payload_Seq": "int64",
        "none": "string",
        "e": "struct<_: string>",
        "in": "list<item: struct<a: int64, b: bool>>",
    }
    assert table["n"].to_pylist() == [1.0, 2.5]


MISFITS = [
    b"1", b"null", b'"a"', b'[{"n": 1}]', b'{"n": 1}{"n": 2}', b'{"n": 1}\n{"n": 2}',
    b'{"n":', b"1}", b'{"s": "\xff"}', b'{"\xff": 1}', b'{"s": "\\ud800"}', b'{"n": 1, "n": 2}',
    b'{"n": 9223372036854775808}', b'{"n": 1' + b"0" * 5000 + b"}", b'{"n": 1.5}', b'{"n": "1"}',
    b'{"n": NaN}', b'{"new": 1}', b'{"n": 1}\0', b'{"n":' + b"[" * 50_000 + b"]" * 50_000 + b"}",
]  # fmt: skip


@pytest.mark.deep
@pytest.mark.parametrize("misfit", MISFITS, ids=lambda misfit: repr(misfit[:20]))
def test_a_payload_that_does_not_fit_is_named_or_marked(log, misfit):
    write(log, [b'{"n": 0, "s": ""}', misfit, b'{"n": 2}', b"}"])
    with pytest.raises(wp.InvalidRequest, match=r"seq 1 of log 'orders'.*(errors='null'|'ignore')"):
        log.to_arrow(payload="json", infer_rows=1).read_all()
    table = log.to_arrow(payload="json", infer_rows=1, errors="null")
    assert column(table, "n") == [0, None, 2, None]
    assert [bool(error) for error in column(table, "error")] == [False, True, False, True]
    # Inference survives it too.
    assert column(log.to_arrow(payload="json", errors="null"), "seq") == [0, 1, 2, 3]


@pytest.mark.deep
@settings(max_examples=40, deadline=None)
@given(st.lists(st.one_of(st.integers(0, 9), st.none(), st.sampled_from(MISFITS[:-1]))))
def test_rows_never_shift(items):
    payloads = [b'{"n":\n%d}' % item if isinstance(item, int) else item for item in items]
    with blocking.connect("memory://", background=False) as client:
        log = client.create_log("orders")
        write(log, [b"{}", *(payload or b"" for payload in payloads)])
        schema = {"n": "int64", "s": "string"}
        table = log.to_arrow(1, payload="json", schema=schema, errors="null").read_all()
    assert column(table, "n") == [item if isinstance(item, int) else None for item in items]
    assert list(map(bool, column(table, "error"))) == [isinstance(item, bytes) for item in items]


@pytest.mark.parametrize("unknown_fields", ["error", "ignore"])
def test_arrows_parser_is_not_trusted_with_payloads_that_only_add_up(unknown_fields):
    schema = pa.schema({"o": pa.struct({"s": pa.string()}), "s": pa.string()})

    def parse(*payloads):
        return JsonParser(schema, unknown_fields).parse(pa.array(payloads, pa.binary()))

    assert parse(b'{"s":\n"a"}\r\n', None, b"{}")[1].to_pylist() == ["a", None, None]
    broken = [b"{}{}", b'{"o":{}', b"{}}", b'{"s":"}', b'{"}', b"{},{}", b"{} null {}", b'{"x":[{}']
    for count in (1, 2):
        for payloads in product(broken, repeat=count):
            assert parse(*payloads) is None, payloads
    for payload in MISFITS:
        if unknown_fields == "error":
            assert parse(b"{}", payload, b"{}") is None


def test_a_given_schema_drops_fields_only_when_asked(log):
    write(log, [b'{"n": 1, "in": {"a": 1, "b": 2}}'])
    schema = {"n": "float32", "in": pa.struct({"a": pa.int8()})}
    with pytest.raises(pa.ArrowException, match=r"seq 0 .* 'in\.b' is not in the schema"):
        pa.table(log.to_arrow(payload="json", schema=schema))
    table = log.to_arrow(payload="json", schema=schema, unknown_fields="ignore")
    assert column(table, "in") == [{"a": 1}]


def test_json_without_rows_or_fields(log):
    assert log.to_arrow(payload="json").read_all().shape == (0, 3)
    write(log, [b"{}", b'{"a": 1}'])
    errors = column(log.to_arrow(payload="json", infer_rows=1, errors="null"), "error")
    assert errors == [None, "the field 'a' is not in the schema"]


@pytest.mark.deep
def test_wide_rows_come_in_smaller_batches(log):
    write(log, *[[b'{"f%d": 1}' % (n + k) for k in range(500)] for n in range(0, 2500, 500)])
    wide = log.to_arrow(payload="json", infer_rows=2000, unknown_fields="ignore")
    assert len(list(wide)) > 1


def test_text_that_is_not_utf8(log):
    write(log, ["é".encode(), b"\xc3", b"\xa9"])
    with pytest.raises(wp.InvalidRequest, match=r"seq 1 .* not UTF-8"):
        log.to_arrow(payload="text").read_all()
    assert column(log.to_arrow(payload="text", errors="null"), "payload") == ["é", None, None]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"payload": "xml"}, "payload='xml'"),
        ({"errors": "skip"}, "errors='skip'"),
        ({"errors": "null"}, "needs payload="),
        ({"schema": {"a": "int64"}}, "needs payload='json'"),
        ({"payload": "json", "schema": {"a": int}}, "pyarrow.Schema"),
        ({"payload": "json", "schema": {"a": pa.binary(3)}}, "cannot be parsed"),
        ({"payload": "json", "schema": {}, "infer_rows": 1}, "either"),
        ({"payload": "json", "infer_rows": 0}, "1 or more"),
    ],
)
def test_wrong_arguments(log, arguments, said):
    with pytest.raises(wp.InvalidRequest, match=said):
        log.to_arrow(**arguments)


def test_without_the_extra(log, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(wp.InvalidRequest, match=r"pip install 'woodpecker-wal\[arrow\]'"):
        log.to_arrow()


async def test_in_asyncio_a_consumer_needs_another_thread(monkeypatch):
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await writer.append_many([b"a", b"b"])
        table = log.to_arrow()
        with pytest.raises(wp.InvalidRequest, match="to_thread"):
            pa.table(table)
        assert await asyncio.to_thread(pa.table, table) == await table.read_all()
        assert [len(batch) async for batch in table] == [2]

        # The loop's thread waits for a consumer, whose own thread waits for the loop.
        monkeypatch.setattr(stream, "POLL_S", 0.001)
        with ThreadPoolExecutor(1) as pool, pytest.raises(wp.Closed, match="blocked"):
            pool.submit(pa.table, table).result()
        await asyncio.sleep(0)


@pytest.fixture
def cli(tmp_path):
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", "orders")
    cli.append("orders", b'{"n": 1, "s": "a"}\n{"n": 2}\nbroken\n', tmp_path)
    return cli


READERS = {"parquet": pq.read_table, "arrow": lambda file: pa.ipc.open_file(file).read_all()}


@pytest.mark.deep
@pytest.mark.parametrize("form", READERS)
def test_the_command_writes_a_file_that_is_complete_or_unreadable(cli, form):
    def table(*flags):
        done = cli("read", "orders", "--format", form, *flags)
        assert (done.exit_code, bool(done.stderr)) == (0, "null" in flags)
        return READERS[form](pa.BufferReader(done.stdout_bytes))

    assert table("--from", "2")["payload"].to_pylist() == [b"broken"]
    assert table("--limit", "0").num_rows == 0
    assert table("--payload", "json", "--limit", "2")["s"].to_pylist() == ["a", None]
    flags = "--payload json --schema n:float64 --unknown-fields ignore --errors null"
    assert table(*flags.split())["n"].to_pylist() == [1.0, 2.0, None]
    done = cli("read", "orders", "--format", form, "--payload", "json")
    assert done.exit_code == 3
    assert "seq 2" in done.stderr and "--errors null" in done.stderr
    with pytest.raises(pa.ArrowInvalid):
        READERS[form](pa.BufferReader(done.stdout_bytes))


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ("--format parquet --follow", "--follow"),
        ("--format arrow --template %v", "--template"),
        ("--payload json", "--payload needs --format parquet"),
        ("--format arrow --schema n:int64", "needs --payload json"),
        ("--format arrow --payload json --schema n", "NAME:TYPE"),
    ],
)
def test_the_command_refuses_what_cannot_work(cli, flags, said):
    assert said in cli.fails(3, "read", "orders", *flags.split())


def test_the_command_refuses_a_terminal(cli, monkeypatch):
    monkeypatch.setattr(
        table_flags, "sys", SimpleNamespace(stdout=SimpleNamespace(isatty=lambda: True))
    )
    assert "terminal" in cli.fails(3, "read", "orders", "--format", "parquet")


@pytest.mark.parametrize(
    ("odd", "usual"),
    [(b'"n/a"', b"1"), (b"1", b'{"a":1}'), (b'{"a":"n/a"}', b'{"a":1}'), (b"[true]", b"[1.5]")],
)
def test_a_field_gets_the_type_that_most_payloads_have(log, odd, usual):
    write(log, [b'{"total":%s}' % value for value in (odd, b"null", b"null", usual, usual)])
    errors = column(log.to_arrow(payload="json", errors="null"), "error")
    assert [bool(error) for error in errors] == [True, False, False, False, False]


def test_integers_and_fractions_count_together(log):
    write(log, [b'{"n":%s}' % value for value in (b'"a"', b'"b"', b"1", b"2.5", b"3")])
    assert column(log.to_arrow(payload="json", errors="null"), "n") == [None, None, 1, 2.5, 3]


@pytest.mark.parametrize(
    ("misfit", "helps"),
    [
        (b'{"n":', False),
        (b"[]", False),
        (b'{"n":1,"n":2}', False),
        (b'{"n":"a"}', True),
    ],
)
def test_a_schema_is_advised_only_where_it_would_help(log, misfit, helps):
    write(log, [b'{"n": 0}', misfit])
    with pytest.raises(wp.InvalidRequest, match="errors='null'") as caught:
        log.to_arrow(payload="json", infer_rows=1).read_all()
    assert ("inferred from up to 1 " in str(caught.value)) == helps
    assert ("infer_rows" in str(caught.value)) == helps
