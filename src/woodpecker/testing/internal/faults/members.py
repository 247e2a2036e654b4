"""Members of a cluster on one S3 server: it grows from one to three, changes its mode, and loses members.

One member is started and used. Two join it with the same command line. Where messages go first changes from the bucket
to the members' disks while producing goes on. Then one member after another is killed, and started again. At the end
nothing acknowledged may be lost or repeated; the longest pause of a channel after each kill is the run's figure, with
what it was spent on (``pauses.py``). Metadata lie in the bucket, or in etcd.
"""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import statistics
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from woodpecker.app.streaming import connect
from woodpecker.host.children import WOODPECKER
from woodpecker.testing.internal.faults.pauses import Watch
from woodpecker.testing.internal.faults.stream_load import ChannelLoad
from woodpecker.testing.internal.rig.report import Report, say
from woodpecker.testing.servers.etcd import EtcdCluster
from woodpecker.testing.servers.member import ClusterMember
from woodpecker.testing.servers.network import Network
from woodpecker.testing.servers.process import Host, free_port
from woodpecker.testing.servers.seaweed import SeaweedServer

CLIENTS, STORES = "clients", "stores"
MEMBERS, CHANNELS = 3, 4
MORE = 20  # messages of each channel between two kills
PROGRESS_S = 120.0
START_S = 180.0
PACE_S = 0.1  # at full speed latencies would show the processor, not the mode
LONG_PAUSE = "pause"  # the one rule here that is about time
COMMAND_S = 120.0
JOURNAL = {"WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES": str(32 << 20)}


def hosts() -> list[str]:
    """Names of those that a network for this run has."""
    return [CLIENTS, STORES, *(f"machine-{number}" for number in range(1, MEMBERS + 1))]


async def members(
    directory: Path,
    *,
    kills: int,
    every_s: float,
    seed: int,
    command: str,
    network: Network | None = None,
    with_etcd: bool = False,
) -> Report:
    """``kills`` of them, one every ``every_s``.

    ``network``: of hosts, where members find out their own addresses; None: they have loopback addresses.
    """
    report = Report(title="members of a cluster", seed=seed, command=command)
    rng, began_s = random.Random(seed), time.monotonic()
    at = Host(is_tied=True) if network is None else network.host(STORES)
    server = SeaweedServer(directory / "s3", host=at)
    etcd = await asyncio.to_thread(EtcdCluster, directory / "etcd", host=at) if with_etcd else None
    metadata = None if etcd is None else f"etcd://{','.join(etcd.endpoints)}/wal"
    port = free_port()
    cluster = [
        ClusterMember(
            f"machine-{number}",
            directory,
            store=server.url(prefix="wal"),
            metadata=metadata,
            host=_host(network, number),
            port=port,
            flags=("--kafka", "off", *(() if network is None else ("--advertise", "auto"))),
            env=JOURNAL,
        )
        for number in range(1, MEMBERS + 1)
    ]
    with environment(server.credentials):
        try:
            await server.start()
            place = server.url(prefix="wal"), metadata
            await _run(report, cluster, rng, place, kills=kills, every_s=every_s)
        finally:
            await asyncio.gather(*(member.kill() for member in cluster))
            await server.kill()
            if etcd is not None:
                await asyncio.to_thread(etcd.close)
            for member in cluster:
                shutil.rmtree(member.disk, ignore_errors=True)
    report.seconds = time.monotonic() - began_s
    return report


def _host(network: Network | None, number: int) -> Host:
    if network is not None:
        return network.host(f"machine-{number}")
    return Host(address=f"127.0.0.{number}", is_tied=True)


async def _run(
    report: Report,
    cluster: Sequence[ClusterMember],
    rng: random.Random,
    place: tuple[str, str | None],
    *,
    kills: int,
    every_s: float,
) -> None:
    await _start(cluster[0])
    addresses = [member.address for member in cluster]
    names = [f"channel-{number}" for number in range(CHANNELS)]
    async with connect(addresses) as client:
        for name in names:
            await client.create_channel(name)
    loads = [ChannelLoad(addresses, name, rng, pace_s=PACE_S) for name in names]
    await _progress(report, loads, "the start of one member")
    await asyncio.gather(*map(_start, cluster[1:]))
    await _progress(report, loads, "two more have joined")
    in_bucket_ms = await _latency_ms(loads)
    await _shell(report, place, "cluster", "mode", "quorum", "--yes")
    await _progress(report, loads, "the change of mode")
    on_disks_ms = await _latency_ms(loads)
    say(f"  a message takes {in_bucket_ms:.1f} ms in the bucket, {on_disks_ms:.1f} ms on disks")
    watch = Watch(*place, names)
    watching = asyncio.ensure_future(watch.run())
    try:
        pauses = await _kill(report, cluster, rng, loads, watch, kills=kills, every_s=every_s)
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
    if report.is_hopeless:
        return
    report.counts["kills"] = len(pauses)
    for load in loads:
        await load.end()
    for load in loads:
        await load.judge(report)
    report.details = {
        "longest pause of a channel, s": [round(pause, 1) for pause in pauses],
        "a message in the bucket, ms": round(in_bucket_ms, 1),
        "a message on disks, ms": round(on_disks_ms, 1),
    }


async def _kill(
    report: Report,
    cluster: Sequence[ClusterMember],
    rng: random.Random,
    loads: Sequence[ChannelLoad],
    watch: Watch,
    *,
    kills: int,
    every_s: float,
) -> list[float]:
    """One member after another; the longest pause after each."""
    pauses: list[float] = []
    late: list[str] = []
    for number in range(kills):
        victim = rng.choice(cluster)
        for load in loads:
            load.mark()
        began_s = time.monotonic()
        await victim.kill()
        await asyncio.sleep(rng.uniform(0, every_s / 2))
        await _start(victim)
        await _progress(report, loads, f"kill {number + 1}")
        if report.is_hopeless:
            break
        await asyncio.sleep(max(0.0, every_s - (time.monotonic() - began_s)))
        worst = max(loads, key=lambda load: load.longest.length_s)
        pauses.append(worst.longest.length_s)
        say(
            f"  kill {number + 1}, {victim.name}: longest pause {pauses[-1]:.1f} s: "
            f"{watch.told(worst.name, worst.longest, began_s)}"
        )
        if pauses[-1] > (limit_s := watch.limit_s(began_s)):
            late.append(f"kill {number + 1}: {pauses[-1]:.1f} s, more than {limit_s:.0f}")
    if late:
        report.fail(LONG_PAUSE, "; ".join(late))
    return pauses


async def _start(member: ClusterMember) -> None:
    """However busy this machine is."""
    member.spawn()
    await member.wait_ready(START_S)


async def _progress(report: Report, loads: Sequence[ChannelLoad], after: str) -> None:
    found = await asyncio.gather(
        *(load.more(MORE, PROGRESS_S) for load in loads), return_exceptions=True
    )
    for load, error in zip(loads, found, strict=True):
        if error is not None:
            report.fail("progress", f"{load.name} does not go on after {after}: {error!r}")


async def _latency_ms(loads: Sequence[ChannelLoad]) -> float:
    """Median of the next messages."""
    for load in loads:
        load.mark()
    await asyncio.gather(*(load.more(MORE, PROGRESS_S) for load in loads))
    return 1000 * statistics.median(each for load in loads for each in load.latencies_s)


async def _shell(report: Report, place: tuple[str, str | None], *words: str) -> None:
    store, metadata = place
    where = ("--store", store, *(("--metadata", metadata) if metadata else ()))
    process = await asyncio.create_subprocess_exec(
        *WOODPECKER, *where, *words,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
    )  # fmt: skip
    try:
        async with asyncio.timeout(COMMAND_S):
            said, _ = await process.communicate()
    except TimeoutError:
        process.kill()
        report.fail("command", f"{' '.join(words)} does not end")
        return
    if process.returncode:
        report.fail("command", f"{' '.join(words)}: {said.decode()}")


@contextmanager
def environment(values: Mapping[str, str]) -> Iterator[None]:
    """Set environment variables during the block, for the processes that are started in it."""
    before = {name: os.environ.get(name) for name in values}
    os.environ.update(values)
    try:
        yield
    finally:
        for name, value in before.items():
            os.environ.pop(name, None)
            if value is not None:
                os.environ[name] = value
