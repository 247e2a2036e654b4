"""Scenarios that kill a member, or cut the power, after every step of the split of a log."""

import os
import sys
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

from tests.faults.power.machine import POLL_S, on_a_machine
from tests.faults.power.scenarios import calm, cut_repeatedly, gentle, host, load_on
from tests.kit.rig.cluster import SHORT_SESSIONS, Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.history import TOMBSTONE, Sent
from tests.kit.rig.plan import JOBS, LEDGER, QUEUE, STATE

import woodpecker as wp
from woodpecker.log.storage.local_files import TEMP_PREFIX
from woodpecker.streaming.client.cluster.rebalancing import rebalance
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.requests.splits import Portion, SplitLog

ONE_LOG = SHORT_SESSIONS | {"first_pchannels": 1, "expected_nodes": 1}
QUICK_EXPIRY = {"archive_dead_age_ms": 2_000}


def _settings(run):
    return calm(run) | ONE_LOG | QUICK_EXPIRY


async def _first_of(count, run, store="", **options):
    """Start the first member. Return the cluster, and the files that order a fault at each step."""
    from tests.faults import split_steps

    program = (sys.executable, "-P", split_steps.__file__, str(run.directory))
    cluster = Cluster(run, store, program=program, settings=_settings(run), **options)
    for number in range(count):
        cluster.add(host=host(number + 1))
    await cluster.members[0].start()
    return cluster, [run.directory / step for step in split_steps.STEPS]


@scenario(flag("--mode", "file", choices=("file", "object", "quorum")))
async def split(run, mode):
    """Grow one member to three, and kill a member after every step of the split."""
    from woodpecker.tools import backup

    async def has_archived():
        return any(kind == "archiving" for kind, _ in +await cluster.work())

    cluster, steps = await _first_of(3, run, journal=mode == "quorum")
    load = await cluster.load(logs=1, reopen_s=0.0, is_ordered=True, ack_wait_s=30.0, **gentle(run))
    await cluster.start()
    # The children must inherit messages in the archive as well as in the log.
    await run.until(has_archived, "the first log archives", poll_s=1)
    async with wp.connect(cluster.store, background=False) as store:
        await (await store.open_log("stream.p0")).alter(mode=mode)
        async with run.fault("kills after every step"):
            await _rebalance_with_kills(run, cluster, load, steps)
        await load.finish()
        _check_that_nothing_was_repeated(run, load.history)
        await backup.back_up(store, run.directory / "backup", lambda *_: None)
        for name in await store.list_logs():
            if name.startswith("stream.p"):
                assert (await store.environment.catalog.read(name)).options.mode == mode
                # The members collect the garbage of killed writers only every few hours.
                await store.run_background(name)
    restored = Cluster(
        run, run.directory / "restored", journal=mode == "quorum", settings=_settings(run)
    )
    restored.add()
    continued = load.fork(restored.brokers, restored.addresses)
    # New readers must continue where the old ones have stopped.
    await load.finish()
    await _check_expiry(run, cluster, load)
    await cluster.kill()
    async with wp.connect(restored.store, background=False) as store:
        await backup.restore(store, run.directory / "backup", lambda *_: None)
    await restored.start()
    await continued.check()
    await continued.finish()
    await _compacted(run, continued)


async def _rebalance_with_kills(run, cluster, load, steps):
    """Each attempt gets one step further than the one before."""

    async def restart_the_dead():
        while True:
            for member in cluster.members:
                if member.has_died:
                    member.spawn()
            await run.sleep(0.2, 0.3)

    async def rebalance_until_even():
        while True:
            async with load.connect() as client:
                # The error advises to repeat the command.
                with suppress(wp.OutcomeUnknown, wp.Unavailable):
                    await rebalance(client.environment)
                await load.progress()
                logs = (await _describe(client)).pchannels
                nodes = {one.pchannel: one.node for one in logs if one.state == "assigned"}
                led = Counter(nodes.get(one.pchannel) for one in await _partitions(client, load))
            if None not in led and set(led.values()) == {led.total() // len(cluster.members)}:
                return
            assert next(attempts, None), f"the partitions stay uneven: {led}"

    def left():
        return [step.name for step in steps if step.exists()]

    attempts = iter(range(1, 5 * len(steps)))
    for step in steps:
        step.touch()
    restarting = run.spawn(restart_the_dead())
    await rebalance_until_even()
    await run.until_none(left, "these steps were not reached")
    await rebalance_until_even()
    restarting.cancel()


async def _describe(client):
    return await ask_coordinator(client.environment, DescribeCluster(), "describe the cluster")


async def _partitions(client, load):
    channels = [await client.open_channel(topic) for topic in load.plan.topics]
    return [one.partition(number) for one in channels for number in range(one.partitions)]


def _check_that_nothing_was_repeated(run, history):
    """The checker allows these two, but no client has died here."""
    jobs = Counter(name for _, _, _, name, *_ in history.rows("got", JOBS, QUEUE))
    run.check(set(jobs.values()) == {1}, f"each job is delivered once: {jobs.most_common(3)}")
    ledger = {Sent(LEDGER, *row).transaction for row in history.rows("sent?", LEDGER)}
    refused = ledger & history.values("committed?") & history.values("aborted")
    run.check(not refused, f"no commit of a Kafka transaction is refused: {refused}")


async def _compacted(run, load):
    """Wait until the compacted topic has only the newest value of each key, and return those."""

    async def read():
        return [one for part in (await load.read([STATE])).native.values() for one in part]

    async def differences():
        return newest ^ {one for one in await read() if one.name != TOMBSTONE}

    by_key = {one.key: one for one in await read()}
    newest = {one for one in by_key.values() if one.name != TOMBSTONE}
    await run.until_none(differences, "compaction has kept or lost these", poll_s=1)
    return newest


async def _check_expiry(run, cluster, load):
    """Expired messages leave every file, even those that the logs share with a compacted topic."""
    topics = set(load.plan.topics) - {STATE}
    # The names of a producer's messages all begin alike.
    sent = map(Sent._make, load.history.rows("sent?"))
    marks = {one.name.partition("-")[0].encode() for one in sent if one.topic in topics}

    def left():
        return {
            path for path, data in stored_files(cluster.store) if any(one in data for one in marks)
        }

    before = await _compacted(run, load)
    assert left()
    async with load.connect() as client:
        for topic in topics:
            channel = await client.open_channel(topic)
            for name in {one.name for one in await channel.subscriptions()}:
                await channel.delete_subscription(name)
            await client.alter_channel(topic, retention_age_s=1)
    await run.until_none(left, "these files hold expired messages", poll_s=1)
    assert await _compacted(run, load) == before


def stored_files(directory):
    for folder, _, names in os.walk(directory):
        # A temporary file of a killed process is deleted only when it is a day old.
        for path in (Path(folder, name) for name in names if not name.startswith(TEMP_PREFIX)):
            with suppress(FileNotFoundError):
                yield path, path.read_bytes()


@on_a_machine()
async def power_split(run, machine):
    """Grow one member to two, and cut the power after every step of the split."""
    cluster, steps = await _first_of(2, run, machine.add_disk().path / "store", journal=False)
    load = load_on(run, cluster, **gentle(run))
    await load.create_topics()
    is_decided = False
    for step in steps:
        step.touch()
        if is_decided:
            # The remaining steps follow by themselves, as the members start.
            for member in cluster.members:
                member.spawn()
        else:
            await cluster.start()
            await load.check()
            await load.start()
            await run.under_way()
            machine.check_processes()
            request = run.spawn(order_a_split(load))
        await run.until(lambda: machine.is_off, f"{step.name} is reached", poll_s=POLL_S)
        request.cancel()
        await machine.cut()
        is_decided = is_decided or step.name == "decision"
    await cluster.start()
    await load.check()
    assert "stream.p50" in await cluster.command("log", "list")
    await cut_repeatedly(run, machine, 1, [load], cluster)


async def order_a_split(load):
    """Split the log with the most partitions. A rebalance does nothing if they happen to be even."""
    async with load.connect() as client:
        slots, nodes = defaultdict(set), (await _describe(client)).nodes
        for one in await _partitions(client, load):
            slots[one.pchannel].add(slot_of(one.vcid))
        parent = max(slots, key=lambda log: len(slots[log]))

        def request(entry):
            (other,) = {one.node for one in nodes} - {entry.node}
            portion = Portion(node=other, slots=sorted(slots[parent])[::2])
            return SplitLog(pchannel=parent, term=entry.term, portions=[portion])

        with suppress(wp.OutcomeUnknown, wp.Unavailable):
            await ask_owner(client.environment, parent, request, "split")
