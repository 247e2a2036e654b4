"""The manual's functions for each engine, taken from its pages, save and load any state."""

import asyncio
import errno
import io
import random
import runpy
import shutil
import sys
import tempfile
from contextlib import asynccontextmanager, closing

import pytest
from tests.docs import pages
from tests.kafka.conftest import pip_installed

import woodpecker as wp

pytestmark = pytest.mark.integration

GUIDE, REFERENCE = "docs/guides/database.md", "docs/reference/channel-replicas.md"
SQLITE = "import json, sqlite3\n" + pages.blocks(GUIDE, "python")[1].partition("\nreplica =")[0]
DUCKDB, USEARCH = pages.blocks(REFERENCE, "python", section="Other engines")
GIB = 1 << 30
ACCOUNTS = "create table accounts (name text primary key, money integer)"


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """The folder for temporary files. Large states do not outlast their test."""
    (folder := tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    yield folder
    shutil.rmtree(tmp_path)


@pytest.fixture
async def channel(tmp_path, temporary):
    async with (
        wp.connect(tmp_path / "store") as store,
        wp.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        yield await client.create_channel("rows")


class Node:
    """A replica with the functions of one block."""

    def __init__(self, block):
        self.names = {"wp": wp}
        exec(block, self.names)

    def query(self, sql):
        return self.names["db"].execute(sql).fetchall()

    async def run(self, *statements):
        for sql in statements:
            await self.replica.wait_for(await self.producer.send(sql.encode(), type="schema"))

    @asynccontextmanager
    async def following(self, channel):
        names = self.names
        functions = {"save": names["save"], "load": names["load"]}
        try:
            async with (
                channel.replica(
                    names["apply"], name="state", trim=True, keep_snapshots=1, **functions
                ) as self.replica,
                channel.producer() as self.producer,
            ):
                yield self
        finally:
            if "db" in names:
                names["db"].close()
            if "folder" in names:
                names["folder"].cleanup()
            names.clear()


async def is_trimmed(channel):
    return not [message async for message in channel.consume(end="tail")]


@pytest.mark.parametrize(
    "schema",
    [
        "create table items (id int primary key, n int default 1)",
        "create macro one() as 1; create table items (id int primary key, n int default one())",
        "create table items (id int primary key, n int default 1 references items (id))",
    ],
    ids=["plain", "macro", "tree"],
)
async def test_duckdb_restarts_with_any_schema(channel, schema):
    async with Node(DUCKDB).following(channel) as node:
        await node.run(schema, "insert into items values (1, null)")
        await node.run("insert into items (id) values (2)")
        await node.replica.snapshot()
    assert await is_trimmed(channel)
    (node := Node(DUCKDB)).query("create table stale (id integer)")
    async with node.following(channel):
        await node.run("insert into items (id) values (1), (3) on conflict do nothing")
        assert node.query("show tables") == [("items",)]
        assert node.query("from items order by id") == [(1, None), (2, 1), (3, 1)]


@pytest.mark.parametrize(
    ("change", "ids"),
    [("insert into items values (2)", [(1,), (2,)]), ("update items set id = 3", [(3,)])],
)
async def test_duckdb_saves_nothing_stale_beside_an_older_query(channel, change, ids):
    async with Node(DUCKDB).following(channel) as node:
        await node.run("create table items as select 1 as id")
        with node.names["db"].cursor() as reader:
            reader.execute("begin; from items").fetchall()
            await node.run(change)
            (saved,) = await asyncio.gather(node.replica.snapshot(), return_exceptions=True)
        if isinstance(saved, Exception):
            assert "Cannot CHECKPOINT" in str(saved)
            await node.replica.snapshot()
    assert await is_trimmed(channel)
    async with Node(DUCKDB).following(channel) as node:
        assert node.query("from items order by id") == ids


@pytest.mark.parametrize(
    ("block", "statements"),
    [
        (SQLITE, ["PRAGMA foreign_keys=on", "/**/ pragma query_only=on", "attach '' as other",
                  "create temp table b (a)", 'create table "temp".b (a)', "begin"]),
        (DUCKDB, ["create schema v2; create table v2.b (a int); use v2", "set schema = 'none'",
                  "attach ':memory:' as other", "create or replace TEMP table b (a int)", "begin"]),
    ],
    ids=["sqlite", "duckdb"],
)  # fmt: skip
async def test_no_node_runs_what_a_snapshot_would_lack(channel, caplog, block, statements):
    cascade = " references a on delete cascade" * (block is SQLITE)
    async with Node(block).following(channel) as running:
        await running.run("create table a (id int primary key, temp int)")
        await running.run(f"create table b (a int{cascade}); ", *statements)
        await running.run("insert into a values (1, 1)", "insert into b values (1)")
        await running.replica.snapshot()
        async with Node(block).following(channel) as restarted:
            await restarted.run("delete from a", "insert into b values (2)")
            await running.replica.catch_up()
            for node in (running, restarted):
                assert node.query("select * from b order by a") == [(1,), (2,)]
        for sql in statements:
            assert not running.names["is_saved"](sql)
            assert repr(sql) in caplog.text


async def test_sqlite_takes_changes_after_a_column_is_added(channel):
    async with Node(SQLITE).following(channel) as node:
        await node.run(ACCOUNTS, "alter table accounts add column note text")
        await node.replica.wait_for(await node.producer.send(b'{"ann": 1}'))
        assert node.query("select * from accounts") == [("ann", 1, None)]


def test_sqlite_works_with_the_blocking_api(tmp_path):
    with (
        wp.blocking.connect(tmp_path / "store") as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        channel = client.create_channel("bank")
        client.broadcast(["bank"], ACCOUNTS.encode(), type="schema", barrier=True)
        client.broadcast(["bank"], b'{"ann": 1}', barrier=True)
        for _ in ("applies", "loads"):
            node = Node(SQLITE)
            functions = {name: node.names[name] for name in ("apply", "save", "load")}
            with closing(node.names["db"]), channel.replica(name="state", **functions) as replica:
                replica.snapshot()
                assert node.query("select * from accounts") == [("ann", 1)]


class FullDisk(io.RawIOBase):
    def write(self, data):
        raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("block", [SQLITE, DUCKDB], ids=["sqlite", "duckdb"])
async def test_a_failed_save_or_load_leaves_nothing_behind(channel, temporary, block):
    async with Node(block).following(channel) as node:
        await node.run("create table items (id int)", "insert into items values (1)")
        before = set(temporary.iterdir())
        with pytest.raises(OSError, match="No space"):
            node.names["save"](FullDisk())
        assert set(temporary.iterdir()) == before
        node.names["save"](saved := io.BytesIO())
        with pytest.raises(Exception, match=r"not a (valid DuckDB )?database"):
            node.names["load"](io.BytesIO(b"damaged" * 4096))
        node.names["load"](io.BytesIO(saved.getvalue()))
        await node.run("insert into items values (2)")
        await node.replica.snapshot()
    assert not list(temporary.iterdir())
    async with Node(block).following(channel) as node:
        assert node.query("select * from items order by id") == [(1,), (2,)]


@pytest.mark.parametrize("block", [SQLITE, DUCKDB], ids=["sqlite", "duckdb"])
async def test_an_empty_database_is_saved_and_loaded(channel, block):
    async with Node(block).following(channel) as node:
        await node.run("select 1")
        await node.replica.snapshot()
    async with Node(block).following(channel) as node:
        await node.run("create table items as select 1")
        assert node.query("select * from items") == [(1,)]


async def size_of_snapshot(channel):
    (replica,) = await channel.replicas()
    return max(snapshot.size for snapshot in replica.snapshots)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("block", "schema", "rows", "last"),
    [
        (SQLITE, "data blob", "zeroblob(64 << 20)", "zeroblob(64 << 20)"),
        (DUCKDB, "data bigint using compression uncompressed", "* from range(1 << 23)", 2**23 - 1),
    ],
    ids=["sqlite", "duckdb"],
)
async def test_a_database_grows_beyond_a_gib(channel, block, schema, rows, last):
    insert = f"insert into items select {rows}"  # 64 MiB
    async with Node(block).following(channel) as node:
        await node.run(f"create table items ({schema})")
        await node.replica.snapshot()
    async with Node(block).following(channel) as node:
        await node.run(*[insert] * 17)
        await node.replica.snapshot()
    assert await size_of_snapshot(channel) > GIB
    assert await is_trimmed(channel)
    async with Node(block).following(channel) as node:
        await node.run(insert)
        assert node.query(f"select count(*) from items where data = {last}") == [(18,)]


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_rocksdb_grows_beyond_a_gib(channel, tmp_path):
    pytest.importorskip("rocksdict")
    example = runpy.run_path(str(pages.ROOT / "examples/rocksdb_store.py"))
    value = random.Random(0).randbytes(4 << 20)  # RocksDB compresses its files

    async def run_node(name, keys, *, saves=True):
        (tmp_path / name).mkdir()
        rows = example["Rows"](tmp_path / name / "rows")
        try:
            async with (
                channel.replica(
                    rows.apply, name="rocksdb", resume=rows.bookmark(), checkpoint=rows.checkpoint,
                    restore=rows.restore, folder=tmp_path / name / "snapshots", trim=True,
                    keep_snapshots=1,
                ) as replica,
                channel.producer() as producer,
            ):  # fmt: skip
                for key in keys:
                    await replica.wait_for(await producer.send(value, key=str(key)))
                if saves:
                    await replica.snapshot()
            return rows.restores, sum(stored == value for stored in rows.db.values())
        finally:
            rows.db.close()

    assert await run_node("first", [0]) == (0, 1)
    assert await run_node("second", range(1, 260)) == (1, 260)
    assert await size_of_snapshot(channel) > GIB
    assert await is_trimmed(channel)
    assert await run_node("third", [260], saves=False) == (1, 261)


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_usearch_grows_beyond_a_gib(channel, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, pip_installed("usearch==2.26.6")["PYTHONPATH"]])
    np = pytest.importorskip("numpy")
    # Few long vectors, because each new one is compared with the others.
    dimensions = 15 << 20
    block = USEARCH.replace("ndim=384", f"ndim={dimensions}")

    async def add(node, keys):
        for key in keys:
            vector = np.zeros(dimensions, np.float32)
            vector[key] = 1
            await node.replica.wait_for(await node.producer.send(vector.tobytes(), key=str(key)))

    async with Node(block).following(channel) as node:
        await add(node, [0, 0, 99])
        await node.replica.wait_for(await node.producer.send(wp.Message.tombstone("99")))
        await node.replica.snapshot()
    async with Node(block).following(channel) as node:
        await add(node, range(1, 18))
        await node.replica.snapshot()
    assert await size_of_snapshot(channel) > GIB
    assert await is_trimmed(channel)
    async with Node(block).following(channel) as node:
        await add(node, [18])
        index = node.names["index"]
        assert len(index) == 19
        assert [index.get(key).argmax() for key in range(19)] == list(range(19))
