"""``woodpecker mirror`` and MirrorMaker 2, which copy from the same Kafka to the same Woodpecker.

Both keep running, so that neither start-up nor a cold JVM counts. In turn, each is paused while its
topic gets a backlog, and is then timed until the last message has arrived.
"""

import asyncio
import os
import signal
import time
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import peak_rss_mb
from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import parse_address
from woodpecker.bench.append import Say
from woodpecker.bench.distant.server import PUT_MS, distant_server
from woodpecker.bench.figures import pair_ratio
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import cache_directory
from woodpecker.bench.peers.kafka_server import HEAP, kafka_jars, kafka_server
from woodpecker.bench.processes import running
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.routing import Router
from woodpecker.kafka.api.offsets import LATEST
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest, ProduceTopic
from woodpecker.kafka.wire.topics_api import CreateTopicsRequest, NewTopic
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.tools.mirror.client_config import ClientConfig
from woodpecker.tools.mirror.source import Source, require

PARTITIONS = 100
SPEED = Goal(f"mirror from Kafka, {PARTITIONS} partitions, directory", 1)
DISTANT = Goal(f"the same into a bucket, PUT {PUT_MS:.0f} ms", None, " MB/s")
MEMORY = Goal("peak memory of the mirror", 256, " MiB")
PROMOTION = Goal(f"promote {PARTITIONS} partitions, whole command, directory", 5, " s")
DISTANT_PROMOTION = Goal(f"the same in a bucket, PUT {PUT_MS:.0f} ms", 5, " s")

# These fill a batch of the default size of Kafka's producer.
MESSAGE_BYTES, BATCH_MESSAGES = 1000, 16
BACKLOG_MB = 200
WARM_UPS = 2
TIMEOUT_S, LOOK_S = 180, 0.1
MIRROR_MAKER = """clusters=a,b
a.bootstrap.servers={source}
b.bootstrap.servers={target}
a->b.enabled=true
a->b.topics=theirs
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
tasks.max=2
b.producer.batch.size=262144
b.producer.linger.ms=20
emit.heartbeats.enabled=false
sync.topic.acls.enabled=false
offset-syncs.topic.replication.factor=1
"""


@dataclass(slots=True)
class _Copy:
    """A running copier, and the number of messages that its topic has been given."""

    topic: str
    process: Process
    source: Source
    target: Source
    sent: int = 0

    async def mb_s(self, megabytes: int) -> float:
        """Build a backlog, and return the rate at which it is copied."""
        before, now_ms = self.sent, int(time.time() * 1000)
        self.process.send_signal(signal.SIGSTOP)
        while (self.sent - before) * MESSAGE_BYTES < megabytes * 1e6:
            await self._produce(now_ms)
        # Otherwise the target's first sync would also wait for what Kafka has left in the cache.
        await asyncio.to_thread(os.sync)
        self.process.send_signal(signal.SIGCONT)
        began = time.monotonic()
        await self.wait_at(self.target)
        return (self.sent - before) * MESSAGE_BYTES / 1e6 / (time.monotonic() - began)

    async def _produce(self, now_ms: int) -> None:
        """Send one batch to each partition. They all differ, so that no store can compress them."""
        parts = []
        for index in range(PARTITIONS):
            records = [
                Record(at, now_ms, None, os.urandom(MESSAGE_BYTES)) for at in range(BATCH_MESSAGES)
            ]
            parts.append(ProducePartition(index=index, records=pack(records, base_offset=0)))
        topics = [ProduceTopic(name=self.topic, partition_data=parts)]
        answer = await self.source.router.ask_any(
            ProduceRequest(acks=1, timeout_ms=30_000, topic_data=topics)
        )
        for one in answer.responses[0].partition_responses:
            require(one.error_code, "accept the backlog")
        self.sent += PARTITIONS * BATCH_MESSAGES

    async def wait_at(self, cluster: Source) -> None:
        """Wait until a cluster serves the topic with all its messages."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline and self.process.returncode is None:
            with suppress(Unavailable):
                topic = (await cluster.topics()).get(self.topic)
                if topic and sum(await cluster.offsets(topic.partitions, LATEST)) >= self.sent:
                    return
            await asyncio.sleep(LOOK_S)
        raise Unavailable(f"topic {self.topic} has not arrived at {cluster.servers}")

    @property
    def peak_mib(self) -> float:
        return peak_rss_mb(self.process.pid) * 1e6 / (1 << 20)


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure speed, memory and promotion. Raises: NotHere: Java or SeaweedFS is missing."""
    size = plan.megabytes or BACKLOG_MB
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir=base)))
        kafka, _ = await stack.enter_async_context(kafka_server(directory, cache_directory()))
        say("into a directory")
        async with AsyncExitStack() as near:
            target, _ = await near.enter_async_context(woodpecker_server(directory))
            mirror = [*WOODPECKER, "--store", str(directory / "store"), "mirror"]
            ours = await _start(
                near, "ours", [*mirror, "run", kafka, "--topics=ours"], kafka, target
            )
            theirs = await _start(
                near, "theirs", await _mirror_maker(directory, kafka, target), kafka, target
            )
            for copy in (*[theirs] * WARM_UPS, ours):
                await copy.mb_s(size)
            turns = [(await ours.mb_s(size), await theirs.mb_s(size)) for _ in range(plan.pairs)]
            our_mib, their_mib = ours.peak_mib, theirs.peak_mib
            promotion_s = await _seconds_of([*mirror, "promote", "ours"])
        say("into a distant bucket")
        server = await stack.enter_async_context(distant_server(base))
        mirror = [*WOODPECKER, "--store", server.bucket.url, "mirror"]
        far = await _start(
            stack, "far", [*mirror, "run", kafka, "--topics=far"], kafka, server.kafka
        )
        far_mb_s = median([await far.mb_s(size) for _ in range(plan.pairs)])
        our_mb_s, their_mb_s = zip(*turns, strict=True)
        return [
            Found(
                goal=SPEED,
                value=pair_ratio(our_mb_s, their_mb_s),
                ours=f"{median(our_mb_s):.0f} MB/s",
                limit=f"MirrorMaker 2 {median(their_mb_s):.0f} MB/s",
            ),
            Found(goal=DISTANT, value=far_mb_s),
            Found(
                goal=MEMORY,
                value=max(our_mib, far.peak_mib),
                limit=f"MirrorMaker 2 {their_mib:,.0f} MiB",
            ),
            Found(goal=PROMOTION, value=promotion_s),
            Found(goal=DISTANT_PROMOTION, value=await _seconds_of([*mirror, "promote", "far"])),
        ]


async def _start(
    stack: AsyncExitStack, topic: str, argv: Sequence[str], kafka: str, target: str
) -> _Copy:
    source, ours = await _connect(stack, kafka), await _connect(stack, target)
    # A server listens before it has created its store, which the copier needs.
    await with_retries(SystemRuntime(), ours.topics, Unavailable, tries=30)
    new = NewTopic(name=topic, num_partitions=PARTITIONS, replication_factor=1)
    await source.router.ask_any(CreateTopicsRequest(topics=[new]))
    copy = _Copy(
        topic, await stack.enter_async_context(running(argv, stdout=DEVNULL)), source, ours
    )
    for cluster in (source, ours):
        await copy.wait_at(cluster)
    return copy


async def _connect(stack: AsyncExitStack, address: str) -> Source:
    config, runtime = ClientConfig(), SystemRuntime()
    router = Router(
        [parse_address(address, "broker")], lambda own, one: config.connect(own, one, runtime)
    )
    return Source(address, await stack.enter_async_context(router))


async def _mirror_maker(directory: Path, source: str, target: str) -> list[str]:
    jars = await kafka_jars(cache_directory(), artifacts=["connect-mirror"])
    file = directory / "mm2.properties"
    file.write_text(MIRROR_MAKER.format(source=source, target=target))
    return [
        "java",
        HEAP,
        "-cp",
        f"{jars}/*",
        "org.apache.kafka.connect.mirror.MirrorMaker",
        str(file),
        "--clusters",
        "b",
    ]


async def _seconds_of(argv: Sequence[str]) -> float:
    began = time.monotonic()
    async with running(argv, stdout=DEVNULL) as process:
        if await process.wait():
            raise Unavailable("the promotion has failed, for the reason above")
    return time.monotonic() - began
