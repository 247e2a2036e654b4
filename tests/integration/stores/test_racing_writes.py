"""A bucket that checks a condition first and writes afterwards is refused [C470]."""

import asyncio
import subprocess
import uuid

import pytest
from aiohttp import web
from tests.kit.conformance.object_store import listing, stream
from tests.kit.servers.fault_proxy import FaultProxy, answer_error
from tests.processes import COMMAND, clean_env

import woodpecker as wp
from woodpecker.app.client import open_objects
from woodpecker.base.host.ports import free_port

CREATE, SWAP = "If-None-Match", "If-Match"
GAP_S = 0.2
# On a busy machine, a write that has timed out could land after the cleanup.
PATIENT = "&first_timeout_ms=60000"


class Gateway(FaultProxy):
    """Handles the writes that have the header ``careless`` itself, in two steps."""

    def __init__(self, seaweed):
        super().__init__(seaweed.endpoint)
        self.careless, self.prefix = "", uuid.uuid4().hex
        self.url = f"s3://bucket/{self.prefix}?endpoint={self.endpoint}{PATIENT}"
        self.behind = open_objects(seaweed.url(prefix=self.prefix) + PATIENT)

    async def _forward(self, request, body):
        if self.careless not in request.headers:
            return await super()._forward(request, body)
        key = request.path.removeprefix(f"/bucket/{self.prefix}/")
        found = await self.behind.head(key)
        if request.headers[self.careless].strip('"') != (found.etag if found else "*"):
            return answer_error(412, "PreconditionFailed")
        await asyncio.sleep(GAP_S)
        await self.behind.write_stream(key, stream([body]))
        return web.Response(headers={"ETag": f'"{(await self.behind.head(key)).etag}"'})


@pytest.fixture
async def gateway(seaweed, monkeypatch):
    for name, value in seaweed.credentials.items():
        monkeypatch.setenv(name, value)
    gateway = Gateway(seaweed)
    await gateway.start()
    yield gateway
    await gateway.stop()
    await gateway.behind.close()


@pytest.mark.parametrize("header", [CREATE, SWAP])
async def test_no_store_is_created(gateway, header):
    gateway.careless = header
    with pytest.raises(wp.InvalidRequest, match=f"simultaneous writes .* {header}"):
        await wp.connect(gateway.url).open()
    assert await listing(gateway.behind, "") == []


@pytest.mark.slow
async def test_swaps_do_not_matter_if_the_metadata_is_elsewhere(gateway, tmp_path):
    gateway.careless = SWAP
    async with wp.connect(gateway.url, metadata=tmp_path.as_uri()) as client:
        assert await client.list_logs() == []


async def test_no_log_moves_there(gateway):
    gateway.careless = CREATE
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        with pytest.raises(wp.InvalidRequest, match="simultaneous writes"):
            await log.alter(storage=gateway.url)


async def command(gateway, seaweed, *words):
    argv, env = [*COMMAND, "--store", gateway.url, *words], clean_env(**seaweed.credentials)
    return await asyncio.to_thread(
        subprocess.run, argv, env=env, capture_output=True, text=True, timeout=90
    )


async def assert_refuses_writers(gateway):
    with pytest.raises(wp.InvalidRequest, match=r"simultaneous writes .* `woodpecker doctor`"):
        await wp.connect(gateway.url, background=False).open()


@pytest.mark.slow
async def test_a_store_that_fails_the_doctor_is_only_read_until_it_passes(
    gateway, seaweed, tmp_path
):
    async with wp.connect(gateway.url, background=False) as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await writer.append(b"paid")
    gateway.careless = CREATE
    told = await command(gateway, seaweed, "doctor")
    assert told.returncode
    assert "simultaneous writes" in told.stdout
    await assert_refuses_writers(gateway)
    async with wp.connect(gateway.url, read_only=True) as client:
        log = await client.open_log("orders")
        assert [entry.payload async for entry in log.read()] == [b"paid"]

    told = await command(gateway, seaweed, "backup", str(tmp_path / "backup"))
    assert not told.returncode, told.stderr
    # Only a backup that could write has noted itself.
    assert any(info.key.startswith("meta/backup") for info in await listing(gateway.behind, ""))
    gateway.careless = ""
    await assert_refuses_writers(gateway)
    told = await command(gateway, seaweed, "doctor")
    assert not told.returncode, told.stdout
    async with wp.connect(gateway.url, background=False) as client:
        await client.create_log("more")


async def test_no_server_runs_on_an_existing_store(gateway, seaweed):
    async with wp.connect(gateway.url, background=False):
        pass
    gateway.careless = CREATE
    flags = "--port", str(free_port()), "--kafka", "off", "--http", f"127.0.0.1:{free_port()}"
    told = await command(gateway, seaweed, "up", *flags)
    assert told.returncode == 3
    assert "simultaneous writes" in told.stderr
    await assert_refuses_writers(gateway)
