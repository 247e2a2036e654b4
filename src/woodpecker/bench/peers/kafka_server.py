"""A real Apache Kafka (KRaft), from its published jars, for as long as a run lasts.

Needs ``java`` (25 or newer), and ``mvn`` the first time: it fetches the jars into a cache of ours.
"""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from woodpecker.base.host.locks import try_lock
from woodpecker.bench.peers.base import NotHere, find_program
from woodpecker.bench.processes import HOST, TAIL_BYTES, free_port, killed_at_the_end, serving

VERSION = "4.4.0"
ARTIFACTS = ("kafka_2.13", "kafka-tools")
CLUSTER_ID = "d29vZHBlY2tlcmJlbmNoMA"  # any 16 bytes
FETCH_TIMEOUT_S, FORMAT_TIMEOUT_S = 600, 60
HEAP = "-Xmx1g"
MOST_REPLICAS = 3
# This is flush.messages=1 for all topics, also for those that keep transactions and offsets.
ALWAYS_SYNCS = "log.flush.interval.messages=1\n"
POM = """<project>
<modelVersion>4.0.0</modelVersion>
<groupId>bench</groupId><artifactId>kafka</artifactId><version>1</version><packaging>pom</packaging>
<dependencyManagement><dependencies>{}</dependencies></dependencyManagement>
<dependencies>{}</dependencies>
</project>
"""
DEPENDENCY = """<dependency>
<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>
{}</dependency>"""
IMPORT = "<type>pom</type><scope>import</scope>"
# Kafka's tools depend on Kafka Connect and its web server, which none of the tools that we run use.
EXCLUSIONS = {
    "kafka-tools": """<exclusions><exclusion>
<groupId>org.apache.kafka</groupId><artifactId>connect-runtime</artifactId>
</exclusion></exclusions>"""
}
PROPERTIES = """process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{host}:{controller}
listeners=PLAINTEXT://{host}:{port},CONTROLLER://{host}:{controller}
advertised.listeners=PLAINTEXT://{host}:{port}
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
log.dirs={data}
auto.create.topics.enable=false
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
"""
# These replace some of the above, for a broker that joins the first one.
JOINING = """process.roles=broker
node.id={node}
controller.quorum.voters=1@{host}:{controller}
listeners=PLAINTEXT://{host}:{{port}}
"""


def retention_settings(partition_bytes: int) -> str:
    """Return the properties with which Kafka soon frees what a partition has beyond that size.

    By default, it checks every five minutes, waits another, and deletes segments of 1 GiB.
    """
    return (
        f"log.segment.bytes={min(1 << 30, max(1 << 20, partition_bytes))}\n"
        "log.initial.task.delay.ms=1000\n"
        "log.retention.check.interval.ms=5000\n"
        "log.segment.delete.delay.ms=1000\n"
    )


@asynccontextmanager
async def kafka_server(
    directory: Path, cache: Path, *, settings: str = "", jvm_flags: Sequence[str] = ()
) -> AsyncIterator[tuple[str, int]]:
    """Address and process id of the broker. Raises: NotHere."""
    argv, port = await kafka_command(directory, cache, settings=settings, jvm_flags=jvm_flags)
    async with serving(argv, port, directory / "kafka.log") as process:
        yield f"{HOST}:{port}", process.pid


async def kafka_command(
    directory: Path, cache: Path, *, settings: str = "", jvm_flags: Sequence[str] = (),
    controller: int = 0,
) -> tuple[list[str], int]:  # fmt: skip
    """Prepare a broker's directory, and return its command and its port. Raises: NotHere.

    ``settings`` has further lines of its properties, which may use ``{port}`` and ``{controller}``.
    """
    java = find_program("java", "install Java 25 and mvn")
    jars = await kafka_jars(cache)
    port, controller = free_port(), controller or free_port()
    properties = directory / "kafka.properties"
    properties.write_text(
        PROPERTIES.format(host=HOST, port=port, controller=controller, data=directory / "kafka")
        + settings.replace("{port}", str(port)).replace("{controller}", str(controller))
    )
    run = [java, HEAP, *jvm_flags, "-cp", f"{jars}/*"]
    setup = [*run, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(properties)]
    await _done(setup, FORMAT_TIMEOUT_S)
    return [*run, "kafka.Kafka", str(properties)], port


async def kafka_commands(
    directory: Path, cache: Path, count: int, *, settings: str = ""
) -> list[tuple[list[str], int]]:
    """Do the same for the brokers of a cluster, of which the first is also the controller."""
    controller, commands = free_port(), []
    settings += f"offsets.topic.replication.factor={min(count, MOST_REPLICAS)}\n"
    for node in range(1, count + 1):
        (folder := directory / f"broker-{node}").mkdir()
        own = JOINING.format(node=node, host=HOST, controller=controller) if node > 1 else ""
        commands.append(
            await kafka_command(folder, cache, settings=settings + own, controller=controller)
        )
    return commands


async def kafka_jars(
    cache: Path, version: str = VERSION, artifacts: Sequence[str] = ARTIFACTS
) -> Path:
    """The directory of Kafka's jars, fetched if need be."""
    coordinates = [f"org.apache.kafka:{name}:{version}" for name in artifacts]
    return await maven_jars(cache, coordinates)


async def maven_jars(cache: Path, coordinates: Sequence[str], *, versions_from: str = "") -> Path:
    """The directory with the jars of each ``GROUP:ARTIFACT:VERSION`` and its dependencies.

    It is named after the last artifact, and appears whole or not at all. ``versions_from``
    names a POM, in the same form, that chooses the versions of the dependencies.
    """
    jars = cache / "-".join(coordinates[-1].split(":")[1:])
    if not await asyncio.to_thread(jars.is_dir):
        maven = find_program("mvn", "name a running broker, or install mvn, which fetches its jars")
        os.makedirs(cache, exist_ok=True)
        async with _alone_in(cache):
            if not await asyncio.to_thread(jars.is_dir):
                with tempfile.TemporaryDirectory(dir=cache) as scratch:
                    fetch = _fetch(Path(scratch), coordinates, versions_from)
                    await _done([maven, *fetch], FETCH_TIMEOUT_S)
                    os.rename(Path(scratch, "jars"), jars)
    return jars


@asynccontextmanager
async def _alone_in(cache: Path) -> AsyncIterator[None]:
    """Wait for other fetches, because Maven before 3.9 does not lock its local repository."""
    lock = os.open(cache, os.O_RDONLY)
    try:
        while not try_lock(lock):  # noqa: ASYNC110  another process holds it
            await asyncio.sleep(0.2)
        yield
    finally:
        os.close(lock)


def _fetch(scratch: Path, coordinates: Sequence[str], versions_from: str) -> list[str]:
    """What Maven has to do, in ``scratch``."""
    pom = scratch / "pom.xml"
    dependencies = (
        DEPENDENCY.format(group, artifact, version, EXCLUSIONS.get(artifact, ""))
        for group, artifact, version in (one.split(":") for one in coordinates)
    )
    imported = DEPENDENCY.format(*versions_from.split(":"), IMPORT) if versions_from else ""
    pom.write_text(POM.format(imported, "".join(dependencies)))
    goal = ["dependency:copy-dependencies", "-DincludeScope=runtime"]
    return ["-q", "-B", "-f", str(pom), *goal, f"-DoutputDirectory={scratch / 'jars'}"]


async def _done(argv: Sequence[str], timeout_s: float) -> None:
    """Raises: NotHere: it failed, or took too long."""
    process = await asyncio.create_subprocess_exec(
        *argv, stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
    )  # fmt: skip
    try:
        async with killed_at_the_end(process), asyncio.timeout(timeout_s):
            output, _ = await process.communicate()
    except TimeoutError:
        raise NotHere(f"{argv[0]} took more than {timeout_s} s") from None
    if process.returncode:
        raise NotHere(f"{argv[0]} failed: {output.decode()[-TAIL_BYTES:]}")
