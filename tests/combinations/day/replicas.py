"""The value of the choice "state" that adds a database: a channel with barriers and replicas."""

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
        self.bookmark, self.loads = None, 0
        self.functions = {"apply": self.apply, "load": self.load, "restore": self.restore}
        self.functions |= {"name": "state", "resume": None}

    def apply(self, messages):
        self.rows += [one.payload.decode() for one in messages]
        self.bookmark = messages.bookmark

    def save(self, file):
        file.write(json.dumps(self.rows).encode())

    def load(self, file):
        self.rows, self.loads = json.load(file), self.loads + 1

    def checkpoint(self, path):
        (path / "rows").write_text(json.dumps(self.rows))

    def restore(self, path):
        with (path / "rows").open() as file:
            self.load(file)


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
    The checks take turns to save a stream through the service, and files into a log.
    """

    def prepare(self, day):
        day.others[STOCK] = SHARDS
        self._rows, self._checks = [], 0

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
            self._checks += 1
            options = {"keep_snapshots": 1, "trim": True, "save": state.save}
            if self._checks % 2 == 0:
                options |= {"save": None, "checkpoint": state.checkpoint}
                options["snapshots"] = store.open_log(SNAPSHOTS)
            with channel.replica(**state.functions, **options) as replica:
                self._assert_whole(state)
                self._write(day)
                replica.catch_up(timeout_s=TIMEOUT_S)
                self._assert_whole(state)
                replica.snapshot()
                past = replica.bookmark, _in_rounds(state.rows)
            assert channel.count().messages == 0
            with pytest.raises(wp.OutOfRange, match="load="), channel.replica(state.apply):
                pass
        self._write(day)
        asyncio.run(self._follow(day, day.reader or day.user, state, *past))
        day.shell.run("log", "verify", SNAPSHOTS)
        if day.reader:
            with self._connect(day, day.reader) as (client, _), pytest.raises(wp.InvalidRequest):
                client.broadcast([STOCK], b"barrier of an intruder", barrier=True)

    async def _follow(self, day, login, earlier, bookmark, rounds):
        """A replica that saves nothing needs only the permission to read, and no store."""
        new, old, loads = _Rows(), _Rows(), earlier.loads
        async with asyncio.timeout(TIMEOUT_S), self._service(wp.streaming, day, login) as client:
            channel = await client.open_channel(STOCK)
            async with (
                channel.replica(**new.functions | {"name": "other"}, seed="state"),
                channel.replica(**earlier.functions | {"resume": earlier.bookmark}),
                channel.replica(**old.functions, until=bookmark),
            ):
                self._assert_whole(new)
                self._assert_whole(earlier)
                assert (earlier.loads, _in_rounds(old.rows)) == (loads, rounds)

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
