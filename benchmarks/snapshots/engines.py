"""States in SQLite and RocksDB: what their third snapshot uploads, its pause, and a restart."""

import asyncio
import os
import random
import shutil
import sqlite3
import time
from itertools import pairwise

import rocksdict
from benchmarks.snapshots.rig import MB, Meter, Row

import woodpecker as wp
from woodpecker.bench.goals.table import Goal

ROW_BYTES, ROWS_AT_ONCE = 1_000, 10_000
APPENDED, UPDATED = 100, 1_000  # one row in so many
PROBE_S = 0.005


class Sqlite:
    """One table in one file, which a checkpoint must copy."""

    name, links = "SQLite", False

    def __init__(self, path):
        path.mkdir(exist_ok=True)
        self.path, self.db = path, sqlite3.connect(path / "state.db")
        self.db.execute("pragma synchronous = off")
        self.db.execute("create table if not exists rows (id integer primary key, value blob)")

    def write(self, rows):
        with self.db:
            self.db.executemany(
                "insert into rows values (?, ?) on conflict do update set value = excluded.value",
                rows,
            )

    def read(self, key):
        return self.db.execute("select value from rows where id = ?", (key,)).fetchone()[0]

    def settle(self):
        pass

    def checkpoint(self, path):
        shutil.copytree(self.path, path / "db")

    def close(self):
        self.db.close()


class Rocks:
    """RocksDB with its default options, whose checkpoints are hard links.

    The bookmark has a column family of its own. Among the rows, it would make every new file overlap
    the old ones, which RocksDB then writes again.
    """

    name, links = "RocksDB", True

    def __init__(self, path):
        options = rocksdict.Options(raw_mode=True)
        options.create_missing_column_families(True)
        self.db = rocksdict.Rdict(str(path), options, {"progress": options})

    def write(self, rows):
        batch, progress = (
            rocksdict.WriteBatch(raw_mode=True),
            self.db.get_column_family_handle("progress"),
        )
        for key, value in rows:
            batch.put(key.to_bytes(8), value, None if key else progress)
        self.db.write(batch)

    def read(self, key):
        return (self.db if key else self.db.get_column_family("progress"))[key.to_bytes(8)]

    def settle(self):
        """Finish the work that the first filling has left."""
        self.db.flush()
        while self.db.property_int_value("rocksdb.num-running-compactions"):
            time.sleep(0.1)

    def checkpoint(self, path):
        rocksdict.Checkpoint(self.db).create_checkpoint(str(path / "db"))

    def close(self):
        self.db.close()


class Node:
    """A database whose messages say which rows to write. Row 0 holds the bookmark."""

    def __init__(self, kind, folder):
        folder.mkdir(exist_ok=True)
        self.kind, self.folder, self.engine = kind, folder, kind(folder / "db")
        self.applied_at, self.restores = [], 0

    def put(self, keys):
        for at in range(0, len(keys), ROWS_AT_ONCE):
            self.engine.write((key, os.urandom(ROW_BYTES)) for key in keys[at : at + ROWS_AT_ONCE])

    def apply(self, messages):
        for message in messages:
            if message.payload:
                self.put([int(key) for key in message.payload.split()])
        self.engine.write([(0, messages.bookmark.encode())])
        self.applied_at.append(time.monotonic())

    def restore(self, path):
        self.restores += 1
        self.engine.close()
        shutil.rmtree(self.folder / "db")
        (path / "db").rename(self.folder / "db")
        self.engine = self.kind(self.folder / "db")

    def checkpoint(self, path):
        self.engine.checkpoint(path)

    def replica(self, channel, resume=None):
        return channel.replica(
            self.apply, name="state", checkpoint=self.checkpoint, restore=self.restore,
            folder=self.folder / "snapshots", resume=resume,
        )  # fmt: skip


async def _snapshot_beside_messages(node, replica, producer):
    """Save, and return the longest time in which no message was applied."""
    node.applied_at = [time.monotonic()]
    saving = asyncio.ensure_future(replica.snapshot())
    while not saving.done():
        producer.submit(b"")
        await asyncio.sleep(PROBE_S)
    await saving
    await replica.wait_for(await producer.send(b""))
    return max(later - earlier for earlier, later in pairwise(node.applied_at))


async def _three_snapshots(rig, kind, *, appends):
    name, rows = f"{kind.name}-{appends}".lower(), rig.state_mb * MB // ROW_BYTES
    node, chance = Node(kind, rig.folder / name), random.Random(0)
    node.put(range(1, rows))
    node.engine.settle()
    await asyncio.to_thread(os.sync)
    async with wp.streaming.connect(rig.address) as client:
        channel = await client.create_channel(name)
        async with channel.producer() as producer, node.replica(channel) as replica:
            for _ in range(3):
                if appends:
                    keys = range(rows, rows := rows + rows // APPENDED)
                else:
                    keys = chance.sample(range(1, rows), rows // UPDATED)
                await replica.wait_for(await producer.send(b" ".join(b"%d" % key for key in keys)))
                before, meter = await rig.snapshot_objects(), Meter(rig)
                pause_s = await _snapshot_beside_messages(node, replica, producer)
            seconds, memory = meter.seconds()[0], meter.memory(f"{kind.name}: that snapshot")
        new = [size for key, size in (await rig.snapshot_objects()).items() if key not in before]
        (described,) = await channel.replicas()
        size_bytes = described.snapshots[0].size
        what = "1% of new rows" if appends else "0.1% of the rows updated at random"
        goal = Goal(
            f"{kind.name}, {what} before each: the third uploads", 10 if appends else None, "%"
        )
        ours = f"{sum(new) / MB:,.1f} of {size_bytes / MB:,.0f} MB in {seconds:.1f} s"
        percent = 100 * sum(new) / size_bytes
        found = [Row(goal=goal, value=percent, ours=ours, figures={"percent": percent}), memory]
        if appends:
            how = "by hard links" if kind.links else "by a copy"
            goal = Goal(f"{kind.name}: applying pauses, {how}", 200 if kind.links else None, " ms")
            found += [Row(goal=goal, value=1000 * pause_s, figures={"pause_ms": 1000 * pause_s})]
            found += await _restarts(rig, node, name, keys[-1])
        else:
            node.engine.close()
        await client.delete_channel(name)
    shutil.rmtree(node.folder)
    return found


async def _restarts(rig, node, name, key):
    """Start a node again on its own files, then from its folder, and last without anything."""
    value, found = node.engine.read(key), []
    node.engine.close()
    for figure, what, target in (
        ("restart_s", "a node with its own files restarts, and restores nothing", 2),
        ("from_folder_s", "one that has only its `folder`", None),
        ("new_node_s", "a new one", None),
    ):
        if what == "a new one":
            shutil.rmtree(node.folder)
        meter, node = Meter(rig), Node(node.kind, node.folder)
        resume = node.engine.read(0).decode() if target else None
        async with (
            wp.streaming.connect(rig.address) as client,
            node.replica(await client.open_channel(name), resume=resume),
        ):
            goal, took_s = Goal(f"{node.kind.name}: {what}", target, " s"), meter.seconds()[0]
            found.append(Row(goal=goal, value=took_s, figures={figure: took_s}))
        assert node.restores == (0 if target else 1)
        assert node.engine.read(key) == value
        node.engine.close()
    return [*found, meter.memory(f"{node.kind.name}: a new node", name="new_node_added_mb")]


async def sqlite_appends(rig):
    return await _three_snapshots(rig, Sqlite, appends=True)


async def sqlite_updates(rig):
    return await _three_snapshots(rig, Sqlite, appends=False)


async def rocksdb_appends(rig):
    return await _three_snapshots(rig, Rocks, appends=True)


async def rocksdb_updates(rig):
    return await _three_snapshots(rig, Rocks, appends=False)
