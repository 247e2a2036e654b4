"""Upgrades a cluster under Python clients of both versions, and then follows it with a replica.

Both versions write and read one shared channel, which gets the barriers. A replica of the release
saves and trims another one, also after the level has risen. A new one then takes over.
"""

import asyncio
import json
import os
import signal
import sys
from collections import Counter

import msgspec
from tests.faults.upgrades import rows_program, tally_program
from tests.faults.upgrades.members import PLAN, released_cluster, roll
from tests.faults.upgrades.rows_program import BURST, ROWS, payload_of
from tests.integration.released_kit import PREVIOUS_VERSION, released_env
from tests.kit.rig import kafka_clients
from tests.kit.rig.command import scenario
from tests.kit.rig.history import History, label_of
from tests.kit.rig.load import Load
from tests.kit.rig.plan import QUICK_KAFKA
from tests.kit.rig.run import TIED
from tests.processes import COMMAND, SRC, clean_env, output_of

import woodpecker as wp
from woodpecker.streaming.core.features import LEVEL
from woodpecker.testing.servers.process import ServerProcess

VERSIONS = {"old": PREVIOUS_VERSION, "new": wp.__version__}
BARRIERS = ["barrier-before-the-snapshot", "barrier-after-the-snapshot"]


def as_released(argv):
    return ["env", f"PYTHONPATH={released_env()['PYTHONPATH']}{os.pathsep}{SRC.parent}", *argv]


class Programs:
    """Runs ``rows_program`` once in each version."""

    def __init__(self, run, plan):
        self._run, self._plan, self._processes = run, plan, []
        self._history = History(run.directory / "rows-history")
        run.stack.callback(self._history.close)
        argv = [sys.executable, rows_program.__file__, msgspec.json.encode(plan).decode()]
        argv.append(str(self._history.path))
        for name, words in ("old", as_released(argv)), ("new", argv):
            where = {"data_dir": run.directory / f"{name}-program", "host": TIED}
            self._processes.append(process := ServerProcess([*words, name], ready_url="", **where))
            run.stack.push_async_callback(process.kill)
            process.spawn()

    def _sent(self, writer):
        return [name for (name,) in self._history.rows("sent", writer)]

    def _got(self, reader, partition):
        return [name for (name,) in self._history.rows("got", reader, partition)]

    async def progress(self, rounds=2):
        """Wait until each program has read both programs' next rounds in every partition."""
        due = Counter({one: len(self._sent(one)) + rounds * (BURST + 1) for one in VERSIONS})

        def behind():
            for process in self._processes:
                assert process.is_running, process.log_file.read_text()
            return [
                (reader, number)
                for reader in VERSIONS
                for number in range(self._plan.partitions)
                if due - Counter(name.partition("-")[0] for name in self._got(reader, number))
            ]

        await self._run.until_none(behind, "these readers of rows are stuck")

    async def stop(self):
        for process in self._processes:
            os.kill(process.pid, signal.SIGUSR1)
        await self._run.until(
            lambda: self._history.values("ended") == {*VERSIONS}, "the writers end"
        )
        await self.progress(rounds=0)

    def check(self, partitions):
        """Each partition has what was acknowledged, once and in order, and both have read just that."""
        assert dict(self._history.rows("version")) == VERSIONS
        sent = {one: self._sent(one) for one in VERSIONS} | {"barrier": BARRIERS}
        for number, stored in enumerate(partitions):
            found = {}
            for name in stored:
                found.setdefault(name.partition("-")[0], []).append(name)
            self._run.check(found == sent, f"partition {number} has what was sent", "loss")
            for reader in VERSIONS:
                text = f"the {reader} program has read partition {number} as it is stored"
                self._run.check(self._got(reader, number) == stored, text, "delivery order")
        self._run.report.counts["rows acknowledged"] = sum(map(len, sent.values())) * len(
            partitions
        )


class OldReplica:
    """Runs ``tally_program`` in the release."""

    def __init__(self, run, plan):
        self._run, self._history = run, History(run.directory / "tally-history")
        run.stack.callback(self._history.close)
        argv = [sys.executable, tally_program.__file__, msgspec.json.encode(plan).decode()]
        argv.append(str(self._history.path))
        where = {"data_dir": run.directory / "old-replica", "host": TIED}
        self._process = ServerProcess(as_released(argv), ready_url="", **where)
        run.stack.push_async_callback(self._process.kill)
        self._process.spawn()

    async def _until(self, is_so, what):
        def checked():
            assert self._process.is_running or is_so(), self._process.log_file.read_text()
            return is_so()

        await self._run.until(checked, what)

    async def progress(self):
        due = len(self._history.values("written")) + 4
        await self._until(lambda: len(self._history.values("written")) >= due, "it saves")

    async def hand_over(self, client):
        """The old node ends, and a new one gets its whole state."""
        await self.progress()
        os.kill(self._process.pid, signal.SIGUSR1)
        await self._until(lambda: self._history.values("ended"), "it ends")
        tally, numbers = await client.open_channel(tally_program.TALLY), []
        async with tally_program.follow(tally, numbers):
            is_whole = sorted(numbers) == sorted(self._history.values("written"))
            self._run.check(is_whole, "a new node has the old replica's whole state", "loss")
        left = [one async for one in tally.consume(end="tail")]
        self._run.check(len(left) < len(numbers), "that state has come from a snapshot")
        await self._check_saving(tally, sorted(numbers))

    async def _check_saving(self, tally, expected):
        """The new version replaces the old snapshots with its own, and trims behind them."""
        async with tally_program.follow(tally, []) as replica, tally.producer() as producer:
            for _ in range(2):
                expected.append(number := len(expected))
                await replica.wait_for(await producer.send(b"%d" % number, key=str(number)))
                await replica.snapshot()
        left = [int(one.payload) async for one in tally.consume(end="tail")]
        self._run.check(left == expected[-1:], f"a new node trims behind its snapshots: {left}")
        async with tally_program.follow(tally, numbers := []):
            self._run.check(sorted(numbers) == expected, "its snapshot has everything", "loss")


class State:
    """The names in each partition. They equal the stored ones only if barriers are in their place."""

    def __init__(self, partitions):
        self.names, self.loaded = [[] for _ in range(partitions)], None

    def apply(self, messages):
        for one in messages:
            is_barrier = one.broadcast and one.broadcast.is_barrier
            for names in self.names if is_barrier else [self.names[one.partition]]:
                names.append(label_of(one.payload).name)

    def save(self, file):
        file.write(json.dumps(self.names).encode())

    def load(self, file):
        self.loaded = file.read()
        self.names = json.loads(self.loaded)

    def follow(self, rows, snapshots):
        return rows.replica(
            self.apply, name="state", save=self.save, load=self.load, snapshots=snapshots
        )


async def start_with_a_user(run):
    """Return a cluster that only the release has touched, and the options that log clients in."""
    cluster = released_cluster(run)

    async def command(line):
        where = ["--store", cluster.store, "--metadata", cluster.metadata]
        return await output_of([*COMMAND, *where, *line.split()], env=clean_env(**run.env))

    await command("log create setup")
    key = (await command("user add shop --read * --write * --manage *")).strip()
    await cluster.start()
    # Only in this mode do the journals prove a replica's read points.
    await command("cluster mode quorum --yes")
    login = dict(zip(("sasl.username", "sasl.password"), key.split(":", 1), strict=True))
    login |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
    return cluster, {"kafka": QUICK_KAFKA | login, "native": {"key": key}}


@scenario()
async def upgrade_with_clients(run):
    """Upgrade a cluster under clients of both versions, and then use a replica."""
    cluster, login = await start_with_a_user(run)
    load = await Load(run, cluster.brokers, cluster.addresses, **PLAN | login).start()
    programs, partitions = Programs(run, load.plan), load.plan.partitions
    old_replica = OldReplica(run, load.plan)
    await programs.progress()
    await old_replica.progress()
    for member in cluster.members:
        assert "upgrade them first" in await cluster.command("cluster", "upgrade", code=3)
        await roll(run, [member])
        await old_replica.progress()
        await programs.progress()
    async with run.fault("store upgraded"):
        assert f"feature level {LEVEL}" in await cluster.command("cluster", "upgrade")
    await programs.progress()

    async with (
        wp.connect(cluster.store, metadata=cluster.metadata, background=False) as store,
        load.connect() as client,
    ):
        await old_replica.hand_over(client)
        rows, snapshots = await client.open_channel(ROWS), await store.create_log("rows-state")

        async def send_barrier(name):
            options = {"barrier": True, "properties": {"by": "ann"}, "remember_s": 3600}
            await client.broadcast([ROWS], payload_of(name), key=name, **options)
            await programs.progress()

        async with State(partitions).follow(rows, snapshots) as replica:
            await send_barrier(BARRIERS[0])
            await replica.catch_up(timeout_s=run.patience_s)
            await replica.snapshot()
        await send_barrier(BARRIERS[1])
        async with (state := State(partitions)).follow(rows, snapshots) as replica:
            await programs.progress()
            await programs.stop()
            await replica.catch_up(timeout_s=run.patience_s)

    found = (await load.read([ROWS])).native
    stored = [[one.name for one in found[ROWS, number]] for number in range(partitions)]
    programs.check(stored)
    fetched = await asyncio.to_thread(kafka_clients.read, load.plan, [ROWS])
    for place, records in found.items():
        # Only Kafka's consumer shows a broadcast's origin among the headers.
        is_same = [one[:3] for one in fetched[place]] == [one[:3] for one in records]
        run.check(is_same, f"Kafka's consumer reads {place} as it is stored", "agreement")
    has_barriers = [name.encode() in (state.loaded or b"") for name in BARRIERS]
    run.check(has_barriers == [True, False], "the second replica starts from the snapshot")
    run.check(state.names == stored, "the replica has applied everything once and in order")
