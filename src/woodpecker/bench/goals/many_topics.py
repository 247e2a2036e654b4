"""Ten thousand topics in the distant bucket: a restart after a crash, and an operator's tools."""

import asyncio
import sys
from collections.abc import Sequence

from woodpecker.app.streaming import connect
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.machine import now, peak_rss_mb
from woodpecker.bench.append import Say
from woodpecker.bench.distant.server import DistantServer, distant_server
from woodpecker.bench.distant.topics import scaled, send_to_each, topic_names
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.processes import TAIL_BYTES, child_environment, killed_at_the_end
from woodpecker.errors import Unavailable

RESTART = Goal("from a restart after `kill -9` until each has taken a message", 30, " s")
REQUESTS = Goal("the requests of that restart", 434, " requests")
MEMORY = Goal("the server's peak memory until then", 1024, " MiB")

TOPICS = 10_000
PAGES = ("/api/v1/overview", "/api/v1/channels", "/metrics")
PATIENCE_S = 280.0


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Create the topics, crash the server, write to each topic, and then time the tools."""
    names = topic_names(scaled(TOPICS, plan))
    create = Goal(f"{len(names):,} topics, PUT 60 ms, Python client: creating them", None, " s")
    async with distant_server(base) as server:
        say(create.what)
        async with connect(server.address) as client:
            await client.list_channels()
            begin = now()
            await client.create_channels(names)
            found = [Found(goal=create, value=now() - begin)]
        await server.kill()
        say(RESTART.what)
        before, begin = await server.bucket.traffic(), now()
        await server.start()
        async with connect(server.address) as client:
            await send_to_each(client, names)
        seconds, traffic = now() - begin, await server.bucket.traffic() - before
        found += [
            Found(goal=RESTART, value=seconds, ours=f"{traffic.requests.total():,} requests"),
            Found(goal=REQUESTS, value=traffic.requests.total()),
            Found(goal=MEMORY, value=peak_rss_mb(server.pid) * 1e6 / (1 << 20)),
        ]
        say("consumer groups and tools")
        for protocol in ("classic", "consumer"):
            found.append(await asyncio.to_thread(_read_by_pattern, server.kafka, names, protocol))
        return found + await _tools(server)


def _read_by_pattern(address: str, names: Sequence[str], protocol: str) -> Found:
    """Time a new group until it has read and committed the message of every tenth topic."""
    library = client_library("confluent_kafka", "confluent-kafka")
    unread = {name for name in names if name.endswith("0")}
    what = f"librdkafka reads {len(unread):,} of them by pattern, `group.protocol={protocol}`"
    settings = {"group.id": protocol, "group.protocol": protocol, "enable.auto.commit": False}
    settings |= {"bootstrap.servers": address, "auto.offset.reset": "earliest", "log_level": 0}
    begin, consumer = now(), library.Consumer(settings)
    try:
        consumer.subscribe(["^topic-.*0$"])
        while unread:
            if now() - begin > PATIENCE_S:
                raise Unavailable(f"{len(unread):,} topics are unread after {PATIENCE_S:.0f} s")
            if (message := consumer.poll(1)) is not None and not message.error():
                unread.discard(message.topic())
        consumer.commit(asynchronous=False)
        return Found(goal=Goal(what, None, " s"), value=now() - begin)
    finally:
        consumer.close()


async def _tools(server: DistantServer) -> list[Found]:
    store, backup = server.bucket.url, str(server.directory / "backup")
    return [
        *[await asyncio.to_thread(_page, server.http, path) for path in PAGES],
        await _command(store, "status"),
        await _command(store, "channel list"),
        await _command(store, "group list"),
        await _command(store, "backup", backup),
        await _command(store.replace("?", "-restored?"), "restore", backup),
    ]


def _page(address: str, path: str) -> Found:
    begin = now()
    with open_directly(f"http://{address}{path}", timeout_s=PATIENCE_S) as response:
        response.read()
    return Found(goal=Goal(f"`GET {path}`", None, " ms"), value=1000 * (now() - begin))


async def _command(store: str, command: str, *arguments: str) -> Found:
    argv = [sys.executable, "-m", "woodpecker", "--store", store, *command.split(), *arguments]
    begin = now()
    process = await asyncio.create_subprocess_exec(
        *argv,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env=child_environment(),
    )
    async with killed_at_the_end(process):
        output, _ = await process.communicate()
    if process.returncode:
        raise Unavailable(f"`woodpecker {command}` has failed: {output.decode()[-TAIL_BYTES:]}")
    return Found(goal=Goal(f"`woodpecker {command}`", None, " s"), value=now() - begin)
