"""With each cause of docs/guides/slow.md on a real server, the guide finds it and no other."""

import asyncio
import json
import re
import socket
import time
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace
from urllib.request import ProxyHandler, build_opener

import pytest
from benchmarks.memory.loads import Wire, connect, fetch_of
from tests.docs.pages import ROOT, blocks
from tests.integration.stores.small_disks import Feed, loop_disk, until_written
from tests.unit.kafka.service_kit import batch, produce_request

from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed

# Other tests could fill the cores, which would be a second cause.
pytestmark = [pytest.mark.slow, pytest.mark.alone]

PAGE = "docs/guides/slow.md"
(STATUS,) = blocks(PAGE, "sh", section="Ask the service")
ROWS = re.findall(r"^\| (`.+`) \| \[?([\w ]+)", (ROOT / PAGE).read_text("utf-8"), re.MULTILINE)
# What the guide's table says to look for, by the first words of each cause.
SIGNS = {cause: re.findall("`(.+?)`", signs) for signs, cause in ROWS}


class User:
    """Has a server on a store, and follows the guide."""

    def __init__(self, shell, topic, *, store="s3://bucket/wal"):
        self.shell, self.kafka_port, self._http_port = shell, free_port(), free_port()
        shell.moves = {"s3://bucket/wal": store, **shell.moves}
        shell.env["WOODPECKER_STORE"] = shell.text(store)
        ports = f"--kafka 127.0.0.1:{self.kafka_port} --http 127.0.0.1:{self._http_port}"
        up = f"woodpecker up --port {free_port()} {ports}"
        shell.serve(up, lambda line: line.startswith("ready: "))
        shell.run(f"woodpecker channel create {topic}")

    def finds_nothing(self):
        return not causes_in(self.shell.run(STATUS))

    async def run(self, commands):
        printed = await asyncio.to_thread(self.shell.run, commands)
        print(f"$ {commands}{printed}")  # noqa: T201  for pytest -s
        return printed

    async def follow(self, section):
        """Run the commands of a section of the guide."""
        (commands,) = blocks(PAGE, "sh", section=section)
        return await self.run(commands)

    async def console(self, page):
        url = f"http://127.0.0.1:{self._http_port}/api/v1/{page}"
        with await asyncio.to_thread(build_opener(ProxyHandler({})).open, url) as response:
            return json.load(response)

    async def find(self, cause):
        """Look until `status` and the console have the guide's example. No look may show another cause."""
        (example,) = blocks(PAGE, "text", section=cause)
        parts = re.split(r"\d+", self.shell.text(example).strip())
        wanted = re.compile(r"\d+".join(map(re.escape, parts)))

        async def overview():
            return "\n".join(need["text"] for need in (await self.console("overview"))["needs"])

        for look in (lambda: self.run(STATUS), overview):
            until_s = time.monotonic() + 60
            while not wanted.search(printed := await look()):
                assert causes_in(printed) <= {cause}, printed
                assert time.monotonic() < until_s, printed
                await asyncio.sleep(4)
            assert causes_in(printed) == {cause}, printed


def causes_in(printed):
    return {cause for cause, signs in SIGNS.items() if any(sign in printed for sign in signs)}


@asynccontextmanager
async def running(clients):
    tasks = [asyncio.create_task(client) for client in clients]
    try:
        yield
        assert [task for task in tasks if task.done()] == []
    finally:
        await cancel_and_wait(*tasks)


async def send_one_by_one(user, in_flight):
    """Send each message in a request of its own, for as long as the server answers."""
    request = produce_request("orders", batch(b"paid"))
    async with connect(user) as wire:
        await wire.repeat(request, in_flight)


async def test_a_full_core(seaweed, shell):
    shell.use_bucket(seaweed)
    user = User(shell, "orders")
    assert user.finds_nothing()
    async with running(send_one_by_one(user, 100) for _ in range(200)):
        await user.find("A full core")


async def test_a_slow_bucket(seaweed, shell):
    shell.use_bucket(seaweed)
    async with delayed(seaweed.url(), Distance(put_ms=650, sigma=0.05)) as bucket:
        shell.env["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{bucket.port}"
        user = User(shell, "orders")
        async with running([send_one_by_one(user, 1)]):
            await user.find("A slow bucket")
        # The proxy's delay is a lower bound on any machine.
        p50_ms = re.search(r"put of 4 KiB +p50 (\d+)", await user.follow("A slow bucket"))[1]
        assert int(p50_ms) >= 500
        shell.stop(0)


async def test_short_memory(seaweed, shell):
    async def read_slowly():
        loop = asyncio.get_running_loop()
        with socket.socket() as sock:
            sock.setblocking(False)
            await loop.sock_connect(sock, ("127.0.0.1", user.kafka_port))
            # A single response would fit into the socket's buffers.
            for _ in range(100):
                await Wire(sock).send(fetch_of({0: 0}, wait_ms=60_000))
            while await loop.sock_recv(sock, 64 << 10):
                await asyncio.sleep(0.25)

    shell.use_bucket(seaweed)
    shell.env["WOODPECKER_STREAMING_MEMORY_BYTES"] = "256MiB"
    user = User(shell, "bulk")
    async with connect(user) as wire:
        for _ in range(4):
            await wire.produce("bulk", 0)
    assert user.finds_nothing()
    async with running(read_slowly() for _ in range(40)):
        await user.find("Short memory")
        (member,) = (await user.console("members"))["members"]
        assert "load" in member["memory"]["waiters"][0]


async def test_a_full_disk(shell, tmp_path):
    with loop_disk(tmp_path, 400) as disk:
        shell.moves = {"/var/lib/woodpecker/store": str(disk / "store")}
        user = User(shell, "orders", store=str(disk / "store"))
        assert user.finds_nothing()
        client = {"bootstrap.servers": f"127.0.0.1:{user.kafka_port}", "log_level": 0}
        with closing(Feed(SimpleNamespace(client=client), "orders", 1, 20)) as feed:
            await user.find("A full disk")
            assert "orders" in await user.follow("A full disk")
            # More than the free space shows that the remedy has worked.
            await asyncio.to_thread(until_written, feed, 100)
        assert not feed.errors
        shell.stop(0)
