"""A standalone Apache Pulsar with one bookie, from its published jars, for as long as a run lasts.

It needs ``java`` (25 or newer), and ``mvn`` the first time, which fetches the jars into our cache.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from woodpecker.base.host.direct_http import open_directly
from woodpecker.bench.peers.base import NotHere, find_program
from woodpecker.bench.peers.kafka_server import HEAP, maven_jars
from woodpecker.bench.processes import HOST, START_TIMEOUT_S, TRY_S, free_port, serving

VERSION = "4.2.4"
# Netty and BookKeeper reach into these packages of the JDK.
OPENED = (
    "java.base/java.io",
    "java.base/java.nio",
    "java.base/java.util.zip",
    "java.base/jdk.internal.platform",
    "java.base/sun.net",
    "java.base/sun.nio.ch",
    "java.management/sun.management",
    "jdk.management/com.sun.management.internal",
)
# The broker and its bookie read the same file.
SETTINGS = """clusterName=standalone
bindAddress={host}
advertisedAddress={host}
brokerServicePort={port}
webServicePort={web_port}
allowLoopback=true
listeningInterface=lo
journalSyncData=true
managedLedgerDefaultEnsembleSize=1
managedLedgerDefaultWriteQuorum=1
managedLedgerDefaultAckQuorum=1
diskUsageThreshold=0.99
diskUsageWarnThreshold=0.99
"""


@asynccontextmanager
async def pulsar_server(directory: Path, cache: Path) -> AsyncIterator[tuple[str, int]]:
    """Yield the address and the process id of the broker. Raises: NotHere, Unavailable."""
    java = find_program("java", "install Java 25 and mvn")
    # Without the versions of Pulsar's own POM, those of OpenTelemetry clash.
    jars = await maven_jars(
        cache,
        [f"org.apache.pulsar:pulsar-broker:{VERSION}"],
        versions_from=f"org.apache.pulsar:pulsar:{VERSION}",
    )
    port, web_port, settings = free_port(), free_port(), directory / "pulsar.conf"
    settings.write_text(SETTINGS.format(host=HOST, port=port, web_port=web_port))
    argv = [
        java, HEAP, "-XX:MaxDirectMemorySize=1g",
        *(f"--add-opens={package}=ALL-UNNAMED" for package in OPENED),
        "-cp", f"{jars}/*", "org.apache.pulsar.PulsarStandaloneStarter", "--config", str(settings),
        "--metadata-dir", str(directory / "pulsar-metadata"),
        "--bookkeeper-dir", str(directory / "pulsar-bookie"),
        "--no-functions-worker", "--no-stream-storage",
    ]  # fmt: skip
    async with serving(argv, port, directory / "pulsar-server.log") as process:
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                while not await asyncio.to_thread(_has_namespace, web_port):  # noqa: ASYNC110  nothing tells us
                    await asyncio.sleep(TRY_S)
        except TimeoutError:
            raise NotHere("Pulsar has started, but has not created its namespace") from None
        yield f"{HOST}:{port}", process.pid


def _has_namespace(web_port: int) -> bool:
    url = f"http://{HOST}:{web_port}/admin/v2/namespaces/public"
    with suppress(OSError), open_directly(url, timeout_s=START_TIMEOUT_S) as reply:
        return b"public/default" in reply.read()
    return False
