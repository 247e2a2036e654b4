"""Measures how long rolling restarts pause Kafka's clients, with the chart's and their defaults."""

import asyncio
import time
from pathlib import Path

from tests.faults.kubernetes.guide import change
from tests.faults.kubernetes.launch import on_kubernetes
from tests.faults.kubernetes.namespace import open_namespace
from tests.faults.kubernetes.release import Release
from tests.kit.rig.command import flag
from tests.kit.rig.run import TIED

from woodpecker.bench.peers.base import cache_directory
from woodpecker.bench.peers.kafka_server import VERSION, maven_jars
from woodpecker.testing.servers.process import ServerProcess

LONGEST_PAUSE_S = 5
# A pause may outlast the rollout.
AFTERMATH_S = 5
JAVA_CLIENTS = ["Java producer", "Java consumer"]
# The load would otherwise raise the wait above this default. The log explains a long pause.
LIBRDKAFKA = {"fetch.wait.max.ms": 500, "debug": "broker"}


def java_command():
    from tests.kafka.conftest import built_by_javac

    # Maven takes the logging API of the first package that needs one.
    wanted = ["org.slf4j:slf4j-simple:2.0.20", f"org.apache.kafka:kafka-clients:{VERSION}"]
    jars = asyncio.run(maven_jars(cache_directory() / f"logging-kafka-{VERSION}", wanted))
    java, *rest = built_by_javac(jars, Path(__file__).with_name("DefaultClients.java"))
    logging = ["showDateTime=true", "dateTimeFormat=HH:mm:ss.SSS"]
    return [java, *(f"-Dorg.slf4j.simpleLogger.{one}" for one in logging), *rest]


async def start_java(run, load, settings):
    login = load.plan.kafka_options()
    shared = ("bootstrap.servers", "security.protocol", "sasl.mechanism")
    argv = [
        *await asyncio.to_thread(java_command),
        str(load.history.path),
        str(load.plan.partitions),
        *(f"{name}={login[name]}" for name in shared),
        (
            "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required "
            f'username="{login["sasl.username"]}" password="{login["sasl.password"]}";'
        ),
        *settings,
    ]
    java = ServerProcess(argv, ready_url="", data_dir=load.directory / "java", host=TIED)
    run.stack.push_async_callback(java.kill)
    java.spawn()
    return java


@on_kubernetes(
    "kubernetes-restarts",
    flag("--restarts", 5),
    flag("--mode", "object", choices=["object", "quorum"]),
    flag("--settings", [], "for both kinds of client", nargs="+", metavar="NAME=VALUE"),
    prepare=java_command,
)
async def rolling_restarts(run, cluster, restarts, mode, settings):
    """Restart all pods in turn, and measure the pauses of librdkafka's and Java's clients."""
    release = await Release(await open_namespace(run, cluster), options="").install(mode)
    load = await release.load(
        LIBRDKAFKA | dict(one.split("=", 1) for one in settings),
        clients=("kafka", "groups", "transactions"),
        reopen_s=0,
    )
    # Only the clients that are running keep a log. The checker's would fill the terminal.
    del load.plan.kafka["debug"]
    java = await start_java(run, load, settings)
    try:
        await load.progress(JAVA_CLIENTS)
        for _ in range(restarts):
            began_s = time.monotonic()
            async with change(release, "restart", replaces=3):
                await release.follow("Restart")
                await asyncio.sleep(AFTERMATH_S)
                await load.progress(JAVA_CLIENTS)
            for client, pause_s in load.pauses(began_s).items():
                run.report.details.setdefault(f"pauses of {client}, s", []).append(pause_s)
                expectation = f"{client} pauses for at most {LONGEST_PAUSE_S} s, not {pause_s}"
                run.target(pause_s <= LONGEST_PAUSE_S, expectation)
    finally:
        await java.kill()
