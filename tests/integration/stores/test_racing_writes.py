"""A bucket that checks a condition first and writes afterwards is refused [C470]."""

from __future__ import annotations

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


@pytest.mark.slow
async def test_an_existing_store_fails_the_doctor_and_stays_readable(gateway, seaweed):
    async with wp.connect(gateway.url, background=False) as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await writer.append(b"paid")
    gateway.careless = CREATE
    argv, env = [*COMMAND, "--store", gateway.url, "doctor"], clean_env(**seaweed.credentials)
    told = await asyncio.to_thread(subprocess.run, argv, env=env, capture_output=True, text=True)
    assert told.returncode
    assert "simultaneous writes" in told.stdout
    async with wp.connect(gateway.url, background=False) as client:
        log = await client.open_log("orders")
        assert [entry.payload async for entry in log.read()] == [b"paid"]


async def test_no_server_runs_on_an_existing_store(gateway, seaweed):
    async with wp.connect(gateway.url, background=False):
        pass
    gateway.careless = CREATE
    flags = "--port", str(free_port()), "--kafka", "off", "--http", f"127.0.0.1:{free_port()}"
    argv, env = [*COMMAND, "--store", gateway.url, "up", *flags], clean_env(**seaweed.credentials)
    told = await asyncio.to_thread(
        subprocess.run, argv, env=env, capture_output=True, text=True, timeout=90
    )
    assert told.returncode == 3
    assert "simultaneous writes" in told.stderr
