"""polars, pandas and DuckDB read the tables of logs and channels."""

import asyncio
import subprocess
import sys

import pytest
from tests.processes import clean_env, spawn

import woodpecker as wp
from woodpecker import blocking

REASON = "pip install -e '.[dev]'"
duckdb = pytest.importorskip("duckdb", reason=REASON)
pandas = pytest.importorskip("pandas", reason=REASON)
pq = pytest.importorskip("pyarrow.parquet", reason=REASON)
polars = pytest.importorskip("polars", reason=REASON)


def with_duckdb(orders):
    with duckdb.connect() as connection:
        return connection.sql("select sum(total) from orders").fetchall()[0][0]


CONSUMERS = {
    "duckdb": with_duckdb,
    "polars": lambda orders: polars.DataFrame(orders)["total"].sum(),
    "pandas": lambda orders: pandas.DataFrame.from_arrow(orders)["total"].sum(),
}


@pytest.fixture
def channel():
    with (
        blocking.connect("memory://") as store,
        blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        channel = client.create_channel("orders", partitions=3)
        with channel.producer() as producer:
            for number in range(10):
                payload = b'{"total": %d, "more": {}}' % number
                producer.send(payload, key=str(number), properties={"shop": "12"})
        yield channel


@pytest.mark.parametrize("total", CONSUMERS.values(), ids=CONSUMERS)
def test_a_consumer_reads_twice_and_gets_errors_with_their_position(channel, total):
    orders = channel.to_arrow(payload="json")
    assert total(orders) == 45
    with channel.partition(2).producer() as producer:
        seq = producer.send(b'{"total": "much"}').seq
    assert total(orders) == 45
    with pytest.raises(Exception, match=rf"position {seq}\.0 of channel 'orders' \(partition 2"):
        total(channel.to_arrow(payload="json", infer_rows=1))
    assert total(channel.to_arrow(payload="json", errors="null")) == 45


def test_duckdb_reads_mixed_types_and_names_that_differ_in_case(channel, caplog):
    with channel.producer() as producer:
        producer.send(b'{"paid": true}')
        producer.send(b'{"paid": "later", "userId": 1, "userID": 18446744073709551615}')
    with duckdb.connect() as connection:
        connection.register("orders", channel.to_arrow(payload="json"))
        query = "select userId, userID_1 from orders where paid = 'later'"
        assert connection.sql(query).fetchall() == [(1, 2**64 - 1)]
    assert "'userID' differs from 'userId' only in case" in caplog.text


def test_nested_names_that_differ_in_case_are_all_reachable(channel, caplog, tmp_path):
    with channel.producer() as producer:
        tags = b'{"ETag": "A", "etag": "b", "ETAG": "C"}'
        producer.send(b'{"total": 99, "head": %s, "parts": [null, %s]}' % (tags, tags))
    orders, file = channel.to_arrow(payload="json"), tmp_path / "orders.parquet"
    pq.write_table(orders.read_all(), file)
    with duckdb.connect() as connection:
        for source in ("orders", f"'{file}'"):
            fields = "head.ETag, head.etag_1, head.ETAG_2, parts[2].etag_1, parts[1]"
            query = f"select {fields} from {source} where head is not null"
            assert connection.sql(query).fetchall() == [("A", "b", "C", "b", None)]
    head = polars.DataFrame(orders)["head"].drop_nulls().struct
    assert [head.field(name).item() for name in ("ETag", "etag", "ETAG")] == ["A", "b", "C"]
    assert "'head.etag' differs from 'head.ETag' only in case" in caplog.text
    assert "'head.etag_1'" in caplog.text


def test_duckdb_joins_a_stream_with_itself(channel):
    with duckdb.connect() as connection:
        connection.register("orders", channel.to_arrow(payload="json"))
        query = "select count(*) from orders a join orders b on a.total < b.total where b.key = '4'"
        assert connection.sql(query).fetchall() == [(4,)]


@pytest.mark.parametrize("total", CONSUMERS.values(), ids=CONSUMERS)
async def test_a_consumer_in_an_asyncio_program(total):
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await writer.append_many([b'{"total": 1}', b'{"total": 2}'])
        orders = log.to_arrow(payload="json")
        assert await asyncio.to_thread(total, orders) == 3
        with pytest.raises(Exception, match="to_thread"):
            total(orders)


UNFINISHED = """
import sys, woodpecker.blocking.streaming, woodpecker.cli.main
log = woodpecker.blocking.connect(sys.argv[1]).open().create_log("orders")
with log.open_writer() as writer:
    for _ in range(6):
        writer.append_many([bytes(100)] * 30_000)
assert "pyarrow" not in sys.modules
import duckdb, pyarrow
orders = log.to_arrow()
reader = pyarrow.RecordBatchReader.from_stream(orders)
reader.read_next_batch()
print(duckdb.sql("select seq from orders limit 1").fetchall())
entries = log.read()
next(entries)
"""


def test_unfinished_reads_end_with_the_program_and_a_closed_pipe_fails_an_export(tmp_path):
    store = str(tmp_path / "store")
    argv = [sys.executable, "-c", UNFINISHED, store]
    done = subprocess.run(argv, env=clean_env(), capture_output=True, timeout=100, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"[(0,)]\n", b"")

    argv = [
        sys.executable,
        "-m",
        "woodpecker",
        "--store",
        store,
        "read",
        "orders",
        "--format=arrow",
    ]
    with spawn(argv, stderr=subprocess.PIPE) as export:
        assert export.stdout.read(6) == b"ARROW1"
        export.stdout.close()
        assert b"before the file was complete" in export.stderr.read()
    assert export.returncode == 1
