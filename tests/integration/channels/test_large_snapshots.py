"""A state of several objects goes through a service that runs in the node's own process."""

import os
import sqlite3
import threading
from contextlib import closing

import pytest

import woodpecker as wp

BLOB = os.urandom(10 << 20)


@pytest.mark.parametrize("is_async", [False, True])
async def test_load_stays_on_the_loop_of_its_connection_and_its_server(tmp_path, is_async):
    def load(file):
        db.deserialize(file.read())

    async def load_async(file):
        load(file)

    uses = {"name": "state", "load": load_async if is_async else load}
    async with (
        wp.connect(str(tmp_path / "store")) as store,
        wp.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        rows = await client.create_channel("rows")
        with closing(sqlite3.connect(":memory:")) as db:
            db.execute("create table rows as select ? as value", (BLOB,))
            async with (
                rows.producer() as producer,
                rows.replica(len, save=lambda file: file.write(db.serialize()), **uses) as replica,
            ):
                await replica.wait_for(await producer.send(b"row"))
                await replica.snapshot()
        with closing(sqlite3.connect(":memory:")) as db:
            async with rows.replica(len, **uses):
                assert db.execute("select value from rows").fetchall() == [(BLOB,)]


def test_a_blocking_load_reads_in_its_thread(tmp_path):
    loaded = []

    def load(file):
        with file:
            loaded.append((threading.current_thread().name, file.read()))

    with (
        wp.blocking.connect(str(tmp_path / "store")) as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        rows = client.create_channel("rows")
        with (
            rows.producer() as producer,
            rows.replica(
                len, name="state", save=lambda file: file.write(BLOB), load=load
            ) as replica,
        ):
            replica.wait_for(producer.send(b"row"))
            replica.snapshot()
        for _ in range(2):
            rows.replica(len, name="state", load=load, folder=tmp_path / "node").close()
    assert loaded == [("woodpecker-replica", BLOB)] * 2
