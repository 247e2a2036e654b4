"""Workers and web applications as real processes, with signals, outages and gevent."""

import asyncio
import itertools
import json
import os
import signal
import subprocess
import sys
from collections import deque
from contextlib import ExitStack, suppress
from pathlib import Path

import aiohttp
import pytest
from tests.integration.programs.examples_kit import copy_example
from tests.integration.streaming_kit import up
from tests.processes import clean_env, spawn
from tests.tiers import size

import woodpecker as wp
from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.ports import free_port
from woodpecker.testing.servers.process import ServerProcess

WORKER = Path(__file__).with_name("stopping_worker.py")
KEYS = 40


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    serving = up(tmp_path_factory.mktemp("programs"))
    serving.argv += ["--kafka", f"127.0.0.1:{free_port()}"]
    try:
        asyncio.run(serving.start())
        yield serving
    finally:
        serving.cleanup()


@pytest.fixture
def start_python(tmp_path):
    """Starts processes that end with the test. Their errors go to the file ``stderr``."""
    with ExitStack() as stack:

        def start(*args, **env):
            argv = [sys.executable, *args]
            process = spawn(argv, stdout=None, stderr=tmp_path / "stderr", env=clean_env(**env))
            stack.callback(stack.enter_context(process).kill)
            return process

        yield start


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_restarts_under_load_lose_and_repeat_no_job(server, start_python, tmp_path):
    journal, errors = tmp_path / "journal", tmp_path / "stderr"
    journal.touch()
    styles = itertools.cycle(["threads", "loop", "single", "asyncio"])
    workers, sent = deque(), 0

    async def start_worker():
        """Keep a backlog until a new worker has begun a job."""
        nonlocal sent
        workers.append(new := start_python(WORKER, next(styles), server.address, journal))
        while f"pid={new.pid} " not in (text := journal.read_text()):
            assert new.poll() is None, errors.read_text()
            while sent < text.count("end") + 100:
                producer.submit(b"%d" % sent, key=str(sent % KEYS))
                sent += 1
            await producer.flush()
            await asyncio.sleep(0.05)

    async def stop_worker():
        (old := workers.popleft()).terminate()
        assert await asyncio.to_thread(old.wait, 60) == 0, errors.read_text()

    async with wp.streaming.connect(server.address) as client:
        channel = await client.create_channel("jobs", partitions=3, exist_ok=True)
        async with channel.producer() as producer:
            await start_worker()
            await start_worker()
            for _ in range(size(3, full=50)):
                await stop_worker()
                await start_worker()
        while (await channel.lag("w")).messages:
            await asyncio.sleep(0.1)
        # The last two are idle when they get the signal.
        while workers:
            await stop_worker()
    events = [line.split()[1:] for line in journal.read_text().splitlines()]
    for key in range(KEYS):
        expected = [[event, str(n)] for n in range(key, sent, KEYS) for event in ("start", "end")]
        assert [event for event in events if int(event[1]) % KEYS == key] == expected
    assert "Traceback" not in errors.read_text()


async def test_the_web_applications_workers_need_no_server(tmp_path):
    copy, port = copy_example("web_app.py", tmp_path), free_port()
    argv = [sys.executable, "-m", "uvicorn", f"--app-dir={copy.parent}", f"--port={port}"]
    argv += ["--workers=2", "--timeout-worker-healthcheck=60", "web_app:app"]
    url = f"http://127.0.0.1:{port}"
    app = ServerProcess(argv, ready_url=url, data_dir=tmp_path, env={"WOODPECKER_STORE": "orders"})
    try:
        await app.start()
        async with asyncio.timeout(60):
            while app.log_file.read_text().count("Application startup complete") < 2:
                assert app.is_running, app.log_file.read_text()
                await asyncio.sleep(0.05)
        async with aiohttp.ClientSession() as http:
            puts = (http.put(f"{url}/orders/{n}", json={"cents": n}) for n in range(20))
            assert {response.status for response in await asyncio.gather(*puts)} == {202}
        argv = [*WOODPECKER, "--store", tmp_path / "orders", "consume", "orders"]
        printed = await asyncio.to_thread(subprocess.check_output, argv, env=clean_env())
    finally:
        await app.stop()
    assert sorted(json.loads(line)["cents"] for line in printed.splitlines()) == [*range(20)]


async def test_the_web_application_continues_after_a_pause_of_the_server(
    server, start_python, tmp_path
):
    async def put(cents):
        url = f"http://127.0.0.1:{port}/orders/7"
        async with http.put(url, json={"cents": cents}) as response:
            return response.status

    async def put_until_stored():
        while True:
            assert app.poll() is None
            with suppress(aiohttp.ClientConnectorError):
                status = await put(cents := next(amounts))
                assert status in (202, 503, 504)
                if status == 202:
                    return cents
            await asyncio.sleep(0.1)

    port, amounts = free_port(), itertools.count()
    async with wp.streaming.connect(server.address) as client, aiohttp.ClientSession() as http:
        channel = await client.create_channel("orders", partitions=4)
        copy = copy_example("web_app.py", tmp_path, [server.address], ", timeout_s=3")
        where = f"--app-dir={copy.parent}", f"--port={port}"
        app = start_python("-m", "uvicorn", *where, "web_app:app")
        before = await put_until_stored()
        os.kill(server.pid, signal.SIGSTOP)
        try:
            os.waitpid(server.pid, os.WUNTRACED)
            assert await put(doubtful := next(amounts)) == 504
        finally:
            os.kill(server.pid, signal.SIGCONT)
        after = await put_until_stored()
        stored = [json.loads(one.payload)["cents"] async for one in channel.consume(end="tail")]
    assert stored == sorted({*stored, before, doubtful, after})


UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import sys
import kafka
import woodpecker as wp

address, broker, directory, bucket = sys.argv[1:]
try:
    wp.blocking.streaming.connect(address)
except wp.InvalidRequest as error:
    print(error)
with wp.blocking.connect(directory) as store:
    try:
        wp.blocking.connect("memory://").open()
    except wp.InvalidRequest as error:
        print(error)
    with store.create_log("events").open_writer() as writer:
        print(writer.append(b"paid"))
with wp.blocking.connect(bucket) as store, store.create_log("events").open_writer() as writer:
    assert writer.append(b"paid") == 0
producer = kafka.KafkaProducer(bootstrap_servers=broker)
print(producer.send("green", b"paid").get(60).offset)
producer.close()
"""


@pytest.mark.slow
def test_under_gevent_a_client_works_or_says_at_once_why_not(server, seaweed, tmp_path):
    with wp.blocking.streaming.connect(server.address) as client:
        client.create_channel("green")
    argv = [sys.executable, "-c", UNDER_GEVENT, server.address, server.argv[-1], tmp_path]
    argv.append(seaweed.url(prefix="gevent"))
    env = clean_env(AWS_ACCESS_KEY_ID=seaweed.ACCESS_KEY, AWS_SECRET_ACCESS_KEY=seaweed.SECRET_KEY)
    output = subprocess.check_output(argv, env=env, text=True, timeout=90)
    remote, second, seq, offset = output.splitlines()
    assert remote.startswith("gevent has patched")
    assert "kafka-python" in remote
    assert "share one client" in second
    assert (seq, offset) == ("0", "0")
