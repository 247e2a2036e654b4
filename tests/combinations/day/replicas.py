"""The value of the choice "state" that adds a database: a channel with barriers and replicas."""

from __future__ import annotations

import asyncio
import json
from contextlib import contextmanager

import pytest
from tests.combinations.day.clients.base import TIMEOUT_S, Client
from tests.combinations.day.feature import Feature

import woodpecker as wp

STOCK, SNAPSHOTS, SHARDS = "shop.stock", "stock-snapshots", 2


class _Rows:
    def __init__(self):
        self.rows = []
        self.functions = {"apply": self.apply, "load": self.load, "name": "state"}

    def apply(self, messages):
        self.rows += [one.payload.decode() for one in messages]

    def save(self, file):
        file.write(json.dumps(self.rows).encode())

    def load(self, file):
        self.rows = json.load(file)


def _in_rounds(rows):
    """Only the barriers order the rows of different shards."""
    rounds = [set()]
    for row in rows:
        if row.startswith("barrier"):
            rounds += [{row}, set()]
        else:
            rounds[-1].add(row)
    return len(rows), rounds


class Replicated(Feature):
    """Each check continues the state in a new replica, which saves it and trims all that it has.

    The next replica therefore needs that snapshot, also after the restart and after the restore.
    """

    def prepare(self, day):
        day.others[STOCK] = SHARDS
        self._rows = []

    def configure(self, day):
        with self._connect(day, day.user) as (client, store):
            client.create_channel(STOCK, partitions=SHARDS)
            store.create_log(SNAPSHOTS)
        self._write(day)

    def disturb(self, day):
        self._write(day)

    def check(self, day):
        with self._connect(day, day.user) as (client, store):
            channel, state = client.open_channel(STOCK), _Rows()
            options = {"save": state.save, "keep_snapshots": 1, "trim": True}
            snapshots = store.open_log(SNAPSHOTS)
            with channel.replica(**state.functions, snapshots=snapshots, **options) as replica:
                self._assert_whole(state)
                self._write(day)
                replica.catch_up(timeout_s=TIMEOUT_S)
                self._assert_whole(state)
                replica.snapshot()
            assert channel.count().messages == 0
            with pytest.raises(wp.OutOfRange, match="snapshots="), channel.replica(state.apply):
                pass
        self._write(day)
        asyncio.run(self._follow(day, day.reader or day.user))
        day.shell.run("log", "verify", SNAPSHOTS)
        if day.reader:
            with self._connect(day, day.reader) as (client, _), pytest.raises(wp.InvalidRequest):
                client.broadcast([STOCK], b"barrier of an intruder", barrier=True)

    async def _follow(self, day, login):
        """A replica that saves nothing needs only the permission to read."""
        location, state = day.service.location, _Rows()
        async with (
            asyncio.timeout(TIMEOUT_S),
            self._service(wp.streaming, day, login) as client,
            wp.connect(location.store, metadata=location.metadata) as store,
        ):
            channel, snapshots = await client.open_channel(STOCK), await store.open_log(SNAPSHOTS)
            async with channel.replica(**state.functions, snapshots=snapshots):
                self._assert_whole(state)

    def _assert_whole(self, state):
        assert _in_rounds(state.rows) == _in_rounds(self._rows)

    def _write(self, day):
        with self._service(wp.blocking.streaming, day, day.user) as client:
            for shard in range(SHARDS):
                producer = client.open_channel(STOCK).partition(shard).producer()
                with producer, producer.transaction() as transaction:
                    for _ in range(2):
                        transaction.send(self._new_row("row"))
            client.broadcast([STOCK], self._new_row("barrier"), barrier=True)

    def _new_row(self, kind):
        self._rows.append(f"{kind} {len(self._rows)}")
        return self._rows[-1].encode()

    def _service(self, api, day, login):
        addresses = Client(day.service, login).addresses("channels")
        return api.connect(addresses, timeout_s=TIMEOUT_S, **login.settings)

    @contextmanager
    def _connect(self, day, login):
        location = day.service.location
        with (
            self._service(wp.blocking.streaming, day, login) as client,
            wp.blocking.connect(location.store, metadata=location.metadata) as store,
        ):
            yield client, store
