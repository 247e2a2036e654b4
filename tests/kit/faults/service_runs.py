"""Scenarios that kill and pause the members of a cluster, and the workers that use it."""

import asyncio
import itertools
import os
import random
import signal
import statistics
import subprocess
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.kit.faults.places import STORES, RunStore
from tests.kit.faults.planted import program
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.history import DOOMED, Sent
from tests.kit.rig.load import Load
from tests.kit.rig.plan import ALL, COPIES, JOBS, QUEUE, QUICK_KAFKA
from tests.kit.rig.run import POLL_S, TIED, Run
from tests.kit.servers.network import Network, why_not

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.streaming.codec.records import COORDINATOR
from woodpecker.streaming.core.access.grants import Grant, Right
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import SLOW_TTL_MS
from woodpecker.testing.servers.minio import MinioServer
from woodpecker.testing.servers.process import ServerProcess

LONGEST_PAUSE_S, LONGEST_ABSENCE_S = 13.0, 4.0
PAUSE_TARGET_S, SECOND_ELECTION_TARGET_S = 10.0, 45.0
STRIKES = ("member killed", "worker killed", "member paused", "worker paused", "both killed")
WHOLE_CLUSTER_EVERY, JAVA_EVERY = 5, 3
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx128m")
MUTANT = flag("--mutant", None, "plant this bug of the simulators in the members")
GRANTS = {
    "shop": [Grant(right=one, names="*") for one in (Right.READ, Right.WRITE, Right.MANAGE)],
    "worker": [Grant(right=Right.READ, names=f"{JOBS}*"), Grant(right=Right.USE, names="*")],
}


async def kill_for_a_while(
    run: Run, *victims: ServerProcess, most_s: float = LONGEST_ABSENCE_S
) -> None:
    await asyncio.gather(*(victim.kill() for victim in victims))
    await run.sleep(0, most_s)
    for victim in victims:
        victim.spawn()
    await asyncio.gather(*(one.wait_ready() for one in victims if one.ready_url))


async def pause_for_a_while(run: Run, victim: ServerProcess) -> None:
    """The pause may outlast the victim's session, or not."""
    victim.pause()
    await run.sleep(1, LONGEST_PAUSE_S)
    victim.resume()


@scenario(flag("--kills", 5), flag("--members", 3), MUTANT)
async def crash(run: Run, kills: int, members: int, mutant: str | None) -> None:
    """Kill all members and all clients at once."""
    cluster = await Cluster(run, is_alone=members == 1, program=program(mutant)).start(members)
    load = await cluster.load(clients=(*ALL, "acks=1", "offsets", "topics"))
    for _ in range(kills):
        async with run.fault("everything killed"):
            await run.sleep(0, 3)
            await asyncio.gather(load.kill(), cluster.kill())
            await cluster.start()
        await load.check()
        await load.start()


@scenario(
    flag("--kills", 30),
    flag("--every", 20.0, "seconds between kills"),
    flag("--etcd", default=False, text="keep the metadata in etcd instead of the bucket"),
)
async def members(run: Run, *, kills: int, every: float, etcd: bool) -> None:
    """Grow a cluster on a bucket from one member to three, change its mode, and kill members."""
    names = [f"machine-{number}" for number in (1, 2, 3)]
    hosts, advertise = dict.fromkeys([STORES, *names], TIED), ""
    if why_not() is None:
        network = run.stack.enter_context(Network(["clients", *hosts]))
        network.enter("clients")
        hosts, advertise = {name: network.host(name) for name in hosts}, "auto"
    place = RunStore("object", run.directory, etcd=etcd, host_of=hosts.__getitem__)
    await run.stack.enter_async_context(place)
    settings: dict[str, int] | None = None if run.is_heavy else {}
    cluster = Cluster(run, place.url, metadata=place.metadata, settings=settings)
    first, *_ = [cluster.add(name, host=hosts[name], advertise=advertise) for name in names]
    await first.start()
    load = await cluster.load()
    await cluster.start()
    run.report.details["a message in the bucket, ms"] = await _latency_ms(load)
    await cluster.start(mode="quorum")
    run.report.details["a message on disks, ms"] = await _latency_ms(load)
    elections: dict[int, float] = {}
    run.spawn(_watch_elections(cluster, elections))
    for _ in range(kills):
        async with run.fault("member killed"):
            began_s = time.monotonic()
            await kill_for_a_while(run, run.rng.choice(cluster.members), most_s=every / 2)
        await asyncio.sleep(began_s + every - time.monotonic())
        # It takes longer to replace a coordinator that has led for less than a session.
        ages_s = [began_s - at_s for at_s in elections.values()][1:]
        was_new = any(0 < age_s <= SLOW_TTL_MS / 1000 for age_s in ages_s) and ages_s[-1] <= 0
        most_s = SECOND_ELECTION_TARGET_S if was_new else PAUSE_TARGET_S
        run.target(load.pauses(began_s)["native"] <= most_s, f"producers wait at most {most_s} s")


async def _latency_ms(load: Load) -> float:
    await load.progress()
    since_s = time.monotonic()
    for _ in range(5):
        await load.progress(["native"])
    rows = load.history.rows("progress", "native")
    waits_s: list[float] = [ended_s - began_s for _, began_s, ended_s in rows if began_s > since_s]
    return round(1000 * statistics.median(waits_s), 1)


async def _watch_elections(cluster: Cluster, elections: dict[int, float]) -> None:
    async with wp.connect(cluster.store, metadata=cluster.metadata, background=False) as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        while True:
            with suppress(wp.WoodpeckerError):
                if (leader := (await records.load(COORDINATOR)).record) is not None:
                    elections.setdefault(leader.epoch, time.monotonic())
            await asyncio.sleep(POLL_S)


@scenario(
    flag("--strikes", 20),
    flag("--modes", (), "the modes of the two topics that are copied to", nargs=2),
    flag("--bucket", default=False, text="use MinIO, where coordinators keep spare participants"),
    flag("--tls", default=False, text="use TLS between the members, and for all clients"),
)
async def transactions(
    run: Run, *, strikes: int, modes: list[str], bucket: bool, tls: bool
) -> None:
    """Kill and pause members, and workers that copy a topic in Kafka's transactions."""
    options = _use_tls(run) if tls else {}
    cluster = await Cluster(run, await _bucket(run) if bucket else "").start(3)
    by_topic = dict(zip(COPIES, modes, strict=False))
    # Each order is written three times here, so half the usual pace is enough.
    options |= {} if run.is_heavy else {"rate": 2, "pace_s": 1.5}
    load = await cluster.load(clients=(*ALL, "copies"), workers=3, modes=by_topic, **options)
    # By process, because a member that was killed counts from zero again.
    claims: dict[int | None, int] = {}
    for name in run.in_turn(STRIKES, strikes):
        who, what = name.split()
        drawn = {"member": run.rng.choice(cluster.members), "worker": run.rng.choice(load.workers)}
        victims = [drawn[kind] for kind in drawn if who in (kind, "both")]
        async with run.fault(name):
            if what == "killed":
                await kill_for_a_while(run, *victims)
            else:
                await pause_for_a_while(run, *victims)
        for member in cluster.members:
            claims[member.pid] = (await member.metrics())["kafka_txn_claims_total"]
    run.report.counts["claims of spares"] = sum(claims.values())
    run.target(not load.history.rows("stalled"), "no producer stalls while it sends its offsets")


def _use_tls(run: Run) -> dict[str, Any]:
    """Give the members a certificate, and return the options of a load that can connect to them."""
    from tests.kit.servers.certificates import make_certificates

    files = make_certificates(run.directory / "tls")
    native = {
        "tls_ca": str(files.ca_file),
        "tls_cert": str(files.server_certificate_file),
        "tls_key": str(files.server_key_file),
    }
    run.env |= {f"WOODPECKER_{name.upper()}": path for name, path in native.items()}
    kafka = {"security.protocol": "SSL", "ssl.ca.location": native["tls_ca"]}
    return {"native": native, "kafka": QUICK_KAFKA | kafka}


async def _bucket(run: Run) -> str:
    minio = MinioServer(run.directory / "minio", host=TIED)
    run.stack.push_async_callback(minio.kill)
    await minio.start()
    run.env |= minio.credentials
    return minio.url(prefix="run")


@scenario(
    flag("--seconds", 180.0, "for how long kills begin"),
    flag("--workers", 10),
    MUTANT,
    flag("--ordered", None, "also check the order of each key", choices=("key",)),
    flag(
        "--kafka-jars", None, "kafka-clients 4.1 or newer: every third worker is in Java", type=Path
    ),
)
async def queues(
    run: Run,
    seconds: float,
    workers: int,
    ordered: str | None,
    kafka_jars: Path | None,
    mutant: str | None,
) -> None:
    """Kill members that have users, and the workers of a queue in which some jobs fail."""
    if workers < (least := JAVA_EVERY if kafka_jars else 1):
        raise wp.InvalidRequest(f"--workers must be at least {least}")
    cluster = Cluster(run, program=program(mutant))
    for _ in range(3):
        cluster.add()
    load = await _load_of_users(run, cluster, workers, kafka_jars, is_ordered=bool(ordered))
    await cluster.start()
    await load.start()
    until_s = time.monotonic() + seconds
    killing = run.spawn(_kill_workers(run, load, until_s))
    for strike in itertools.count(1):
        victims = run.rng.sample(cluster.members, 1 if strike % WHOLE_CLUSTER_EVERY else 3)
        async with run.fault("members killed"):
            await run.sleep(0, 6)
            await kill_for_a_while(run, *victims)
        if time.monotonic() > until_s:
            break
    await killing
    # In a short run, every JVM may have been killed before it had finished starting.
    await run.until(
        lambda: (
            len({"java" in life for life in load.history.values("got", JOBS, QUEUE)})
            > bool(kafka_jars)
        ),
        "workers in each language have got a job",
    )
    await load.finish()
    kinds = {one.name: one.kind for one in map(Sent._make, load.history.rows("sent?"))}
    dead = Counter(kinds[name] for name in load.history.values("dead"))
    run.check(dead.keys() >= set(DOOMED), "each kind of bad job becomes a dead letter")
    run.report.counts.update({f"dead letters of {kind} jobs": dead[kind] for kind in dead})


async def _load_of_users(
    run: Run, cluster: Cluster, workers: int, jars: Path | None, *, is_ordered: bool
) -> Load:
    """Return a load whose workers may only read the channel and use its queue."""
    async with wp.connect(cluster.store, background=False) as store:
        shop, key = [
            await access_of(store).add_key(user, grants=grants, with_key=True)
            for user, grants in GRANTS.items()
        ]
    login = dict(zip(("sasl.username", "sasl.password"), shop.split(":", 1), strict=True))
    login |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
    load = Load(
        run, cluster.brokers, cluster.addresses, kafka=QUICK_KAFKA | login, native={"key": shop},
        workers=workers, burst=max(1, workers - 2), has_bad_jobs=True, is_ordered=is_ordered,
    )  # fmt: skip
    for worker in load.workers:
        worker.argv = load.argv(worker.data_dir.name, native={"key": key})
    if jars:
        if not any(jars.glob("kafka-clients-*.jar")):
            raise wp.InvalidRequest(f"--kafka-jars: there is no kafka-clients jar in {jars}")
        classes = ["-cp", f"{run.directory}:{Path.cwd() / jars}/*"]
        argv = ["javac", *(f"-J{word}" for word in JAVA[1:3]), "-proc:none", *classes]
        argv += ["-d", str(run.directory), str(Path(__file__).with_name("ShareWorker.java"))]
        await asyncio.to_thread(subprocess.run, argv, check=True)
        words = ["ShareWorker", ",".join(cluster.brokers), str(load.history.path), key]
        for worker in load.workers[JAVA_EVERY - 1 :: JAVA_EVERY]:
            worker.argv = [*JAVA, *classes, *words]
    return load


async def _kill_workers(run: Run, load: Load, until_s: float) -> None:
    rng, counts = random.Random(run.report.seed + 1), run.report.counts
    while time.monotonic() < until_s or not counts["kills of workers"]:
        await asyncio.sleep(rng.uniform(0, LONGEST_ABSENCE_S))
        worker = rng.choice(load.workers)
        if worker.pid is not None and worker.is_running:
            # The load reaps it, and until then its process id cannot be reused.
            os.kill(worker.pid, signal.SIGKILL)
            counts["kills of workers"] += 1
