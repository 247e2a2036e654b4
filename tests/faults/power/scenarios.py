"""Scenarios that cut the power, and compare what is left with what was acknowledged."""

import os
from functools import partial

from tests.faults.power.log_load import Logs
from tests.faults.power.machine import SETTINGS, on_a_machine
from tests.kit.linked_files import linked_files
from tests.kit.rig.cluster import BUSY, QUICK, Cluster
from tests.kit.rig.command import flag
from tests.kit.rig.load import Load
from tests.kit.rig.plan import ALL

from woodpecker.testing.servers.minio import MinioServer
from woodpecker.testing.servers.process import Host

CUTS = flag("--cuts", 3)
# At a single server's pace, several members would saturate a small machine.
CALM = QUICK | {
    "archive_interval_ms": 4_000,
    "checkpoint_age_ms": 5_000,
    "sweep_interval_ms": 10_000,
}
# The load's larger messages are linked, and their files are released between the cuts.
LINKING = {"archive_link_bytes": 500, "archive_link_round_bytes": 1, "archive_dead_age_ms": 6_000}
GENTLE = {"rate": 1.5, "pace_s": 2.0, "open_s": 1.0}


def calm(run):
    return BUSY if run.is_heavy else CALM


def gentle(run):
    return {} if run.is_heavy else GENTLE


def load_on(run, cluster, **options):
    """Return a load that has not been started. Its largest messages span many sectors."""
    options |= {"clients": (*ALL, "acks=1", "offsets", "topics"), "sizes": (10, 700, 12_000)}
    return Load(run, cluster.brokers, cluster.addresses, logs=1, reopen_s=1.0, **options)


def host(number):
    return Host(address=f"127.0.0.{number}", is_tied=True)


async def cut_repeatedly(run, machine, cuts, loads, cluster=None, aim=None):
    """After every third cut, the power fails again during the recovery.

    Args:
        aim: is awaited before each cut.
    """
    for number in range(cuts):
        for load in loads:
            await load.start()
        # Later rounds run longer, so that they also meet sealing, archiving and reused files.
        await run.sleep(0, min(6, 2 * number))
        await run.under_way()
        if aim:
            await aim()
        await machine.cut(flushes=run.rng.randint(1, 5))
        if number % 3 == 1 and cluster:
            await _cut_during_the_start(machine, cluster, run.rng.randint(1, 20))
        elif number % 3 == 1:
            loads[0].spawn()
            await machine.cut(flushes=run.rng.randint(1, 20))
        if cluster:
            await cluster.start()
        for load in loads:
            await load.check()
        run.say("  nothing is lost")


async def _cut_during_the_start(machine, cluster, flushes):
    def are_ready():
        return all(b"ready: " in member.log_file.read_bytes() for member in cluster.members)

    for member in cluster.members:
        member.spawn()
    await machine.cut(flushes=flushes, at_once_if=are_ready)


async def _bucket(run):
    """Return a function that makes the URLs of stores in a bucket, which never loses its power."""
    server = MinioServer(run.directory / "minio")
    run.stack.push_async_callback(server.kill)
    server.spawn()
    await server.wait_ready(run.patience_s)
    os.environ.update(server.credentials)
    return partial(server.url, "bucket")


@on_a_machine(CUTS, flag("--mode", "file", choices=("file", "object")), has_cluster=False)
async def power_log(run, machine, cuts, mode):
    """Cut the power under embedded logs, in a store whose parent directories are new too."""
    logs = Logs(run, machine, machine.add_disk().path / "new/store", mode=mode)
    await cut_repeatedly(run, machine, cuts, [logs])


@on_a_machine(CUTS)
async def power_server(run, machine, cuts):
    """Cut the power under a single server on a directory, soon after it has linked a file."""
    store = machine.add_disk().path / "new/store"
    server = await machine.server(store, settings=SETTINGS | LINKING).start()

    async def until_a_link():
        old = linked_files(store)
        await run.until(lambda: linked_files(store) - old, "a file is linked", poll_s=0.01)

    await cut_repeatedly(run, machine, cuts, [load_on(run, server)], server, until_a_link)
    await server.command("channel", "verify", "orders")


@on_a_machine(CUTS)
async def power_buffer(run, machine, cuts):
    """Cut the power under a server and embedded logs, each with a buffer in front of a bucket."""
    url, buffers = await _bucket(run), f"file://{machine.add_disk().path}/new"
    server = await machine.server(url("service"), flags=("--buffer", f"{buffers}/service")).start()
    logs = Logs(run, machine, url("logs"), buffer=f"{buffers}/logs")
    await cut_repeatedly(run, machine, cuts, [load_on(run, server), logs], server)


@on_a_machine(CUTS)
async def power_quorum(run, machine, cuts):
    """Cut the power of three members in mode quorum at once."""
    url = await _bucket(run)
    cluster = Cluster(run, url("store"), settings=calm(run))
    for number in (1, 2, 3):
        cluster.add(host=machine.host(number), journal=machine.add_disk().path / "new/member")
    await cluster.start(mode="quorum")
    journals = ",".join(f"{one.host.address}:{one.journal_port}" for one in cluster.members)
    # Large entries make the journals reuse their files, which takes more than one round.
    logs = Logs(run, machine, f"wp://{journals}", large="yes" if cuts > 1 else "no")
    await cut_repeatedly(run, machine, cuts, [load_on(run, cluster, **gentle(run)), logs], cluster)
    assert "quorum" in await cluster.command("segment", "list", "stream.p0")


@on_a_machine(CUTS, has_cluster=False)
async def power_first_start(run, machine, cuts):
    """Cut the power while a server or a member creates its store, or right after that."""
    disk = machine.add_disk()
    for number in range(cuts):
        home = disk.path / str(number)
        server = machine.server(home / "store", is_alone=number % 2 == 0, journal=home / "member")
        await _cut_during_the_start(machine, server, run.rng.randint(1, 60) if number else 10**6)
        await server.start()
        await server.command("channel", "create", "orders")
        await server.command("produce", "orders", "-m", "paid")
        assert await server.command("consume", "orders") == "paid\n"
        await server.kill()


@on_a_machine(has_cluster=False)
async def power_commands(run, machine):
    """Cut the power as soon as a command has ended."""
    machine.always_lose("lost")
    # On a single disk, a sync of the store could save the other files by chance.
    store, other = machine.server(machine.add_disk().path / "store"), machine.add_disk().path
    restored = machine.server(other / "restored/store")
    backup, exported = other / "new/backup", other / "export"
    text = "".join(f"{number:0400}\n" for number in range(3_000))
    (lines := run.directory / "lines").write_text(text)

    async def run_and_cut(cluster, *words):
        await cluster.command(*words)
        await machine.cut()

    await store.start()
    await store.command("channel", "create", "orders")
    await store.command("produce", "orders", lines)
    await store.command("log", "create", "events")
    await run_and_cut(store, "append", "events", lines)
    await run_and_cut(store, "backup", backup)
    await run_and_cut(restored, "restore", backup)
    await restored.start()
    assert await restored.command("consume", "orders") == text
    assert await restored.command("read", "events") == text
    await run_and_cut(store, "export", "events", exported)
    await run_and_cut(store, "import", "copy", exported)
    assert await store.command("read", "copy") == text
    await run_and_cut(store, "user", "add", "shop", "--write", "orders")
    assert "shop" in await store.command("user", "list")
    await run_and_cut(store, "user", "remove", "shop")
    assert "shop" not in await store.command("user", "list")
