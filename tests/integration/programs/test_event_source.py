"""A plain EventSource follows examples/conversations.py, while each of its processes is killed."""

import asyncio
import json
import shutil
import signal
import sys
import threading
from contextlib import ExitStack, suppress

import aiohttp
import pytest
from tests.integration.cluster.test_members import Cluster
from tests.integration.console.browser_kit import chromium
from tests.integration.programs.examples_kit import copy_example
from tests.processes import clean_env, running

import woodpecker as wp
from woodpecker.base.host.ports import free_port

WORDS = 30
FOLLOW = """path => {
    window.seen = [];
    window.source = new EventSource(path);
    for (const type of ["prompt", "token", "done"])
        source.addEventListener(type, event => seen.push([type, JSON.parse(event.data)]));
}"""


class Product:
    """The web process and the workers, and what a browser has seen of one conversation."""

    def __init__(self, stack, addresses, directory):
        self.seen, self.wanted, self.statuses = [], [], []
        self.port, self.errors = free_port(), directory / "stderr"
        self.url = f"http://127.0.0.1:{self.port}"
        self.has_failed = threading.Event()
        self._stack, self._env = stack, clean_env()
        self._file = copy_example("conversations.py", directory, addresses)

    def start(self, *args):
        options = {"stdout": None, "stderr": self.errors, "env": self._env}
        return self._stack.enter_context(running([sys.executable, *args], **options))

    def start_web(self):
        where = f"--app-dir={self._file.parent}", f"--port={self.port}"
        return self.start("-m", "uvicorn", *where, "conversations:app")

    def start_worker(self):
        return self.start(self._file)

    async def post(self, path, **body):
        async with aiohttp.ClientSession() as http:
            while True:
                with suppress(aiohttp.ClientConnectorError):
                    async with http.post(self.url + path, json=body) as response:
                        return response.status, await response.text()
                await asyncio.sleep(0.1)

    def browse(self, path):
        """Return once the EventSource has given up for good."""
        with chromium() as browser:
            page = browser.new_page()
            page.goto(f"{self.url}/openapi.json")
            page.on("response", lambda got: path in got.url and self.statuses.append(got.status))
            page.evaluate(FOLLOW, path)
            is_closed = False
            while not (is_closed or self.has_failed.is_set()):
                page.wait_for_timeout(50)
                self.seen, is_closed = page.evaluate("[seen, source.readyState == source.CLOSED]")

    async def begin_turn(self, path, name):
        """Return once the browser has the first tokens of the answer."""
        await self.until(len(self.wanted))
        words = [f"{name}{number}" for number in range(WORDS)]
        assert (await self.post(f"{path}/prompts", text=" ".join(words)))[0] == 204
        tokens = [["token", f"{word} "] for word in words]
        self.wanted += [["prompt", " ".join(words)], *tokens, ["done", ""]]
        await self.until(len(self.wanted) - WORDS)

    async def until(self, count):
        async with asyncio.timeout(90):
            while len(self.seen) < count:
                await asyncio.sleep(0.02)
        assert self.seen == self.wanted[: len(self.seen)]


@pytest.fixture
async def cluster(tmp_path):
    found = Cluster(tmp_path)
    del found.members[2:]
    try:
        await found.start()
        yield found
    finally:
        await asyncio.gather(*(member.kill() for member in found.members))
        for member in found.members:
            shutil.rmtree(member.disk, ignore_errors=True)


async def leader_of(cluster, channel):
    status = json.loads(await cluster.shell("--output", "json", "cluster", "status"))
    (name,) = (log["node"] for log in status["pchannels"] if log["pchannel"] == channel.pchannel)
    (address,) = (node["address"] for node in status["nodes"] if node["node"] == name)
    return next(member for member in cluster.members if member.address == address)


async def queue_job(turns, chat, since):
    async with turns.producer() as jobs:
        await jobs.send(since.to_string().encode(), key=chat.name)


@pytest.mark.timeout(300)
async def test_a_browser_gets_every_token_once_and_stops_at_the_end(cluster, tmp_path):
    addresses = [member.address for member in cluster.members]
    with ExitStack() as stack:
        product = Product(stack, addresses, tmp_path)
        stack.callback(product.has_failed.set)
        stack.callback(lambda: sys.stdout.write(product.errors.read_text()))
        web, worker = product.start_web(), product.start_worker()
        chat_id = json.loads((await product.post("/chats"))[1])
        path = f"/chats/{chat_id}"
        browser = asyncio.create_task(asyncio.to_thread(product.browse, path))
        async with wp.streaming.connect(addresses) as client:
            chat, turns = [await client.open_channel(x) for x in (f"chat.{chat_id}", "turns")]

            # A job is all that a web process leaves if it dies before it writes the prompt.
            lost = await client.create_channel("chat.lost")
            await queue_job(turns, lost, since := await lost.read_point())
            async with asyncio.timeout(90):
                while not product.statuses:
                    assert not browser.done(), browser.result()
                    await asyncio.sleep(0.02)

            await product.begin_turn(path, "web")
            web.kill()
            web.wait()
            product.start_web()

            await product.begin_turn(path, "worker")
            worker.kill()
            assert (await product.post(f"{path}/prompts", text="too early"))[0] == 409
            worker = product.start_worker()

            await product.begin_turn(path, "pause")
            worker.send_signal(signal.SIGSTOP)
            product.start_worker()
            await product.until(len(product.wanted) - WORDS // 2)
            worker.send_signal(signal.SIGCONT)

            leader = await leader_of(cluster, chat)
            await product.until(len(product.wanted))
            # If the next prompt comes soon, it has two jobs.
            await queue_job(turns, chat, await chat.read_point())
            await product.begin_turn(path, "member")
            await leader.kill()
            await product.until(len(product.wanted))

            async with asyncio.timeout(90), lost.consume() as messages, lost.producer() as late:
                assert (await anext(messages)).type == "done"
                with pytest.raises(wp.Conflict):
                    await late.send(b"hello", type="prompt", unchanged_since=since)

        assert (await product.post(f"{path}/finish"))[0] == 204
        await asyncio.wait_for(browser, 60)
        assert product.seen == product.wanted
        assert product.statuses[-1] == 204
        assert len(product.statuses) >= 3, "the browser has not resumed a stream"
        assert (await product.post(f"{path}/prompts", text="too late"))[0] == 410


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_without_a_server_a_browser_gets_every_token_once_while_hosts_die(tmp_path):
    with ExitStack() as stack:
        product = Product(stack, (), tmp_path)
        stack.callback(product.has_failed.set)
        stack.callback(lambda: sys.stdout.write(product.errors.read_text()))
        web = product.start_web()
        path = f"/chats/{json.loads((await product.post('/chats'))[1])}"
        worker = product.start_worker()
        browser = asyncio.create_task(asyncio.to_thread(product.browse, path))

        # The web process came first, so it is the host, and the worker its successor.
        await product.begin_turn(path, "web")
        web.kill()
        web.wait()
        product.start_web()
        await product.begin_turn(path, "worker")
        worker.kill()
        product.start_worker()
        await product.until(len(product.wanted))

        assert (await product.post(f"{path}/finish"))[0] == 204
        await asyncio.wait_for(browser, 60)
        assert product.seen == product.wanted
