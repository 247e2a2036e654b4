"""Calls that need no bucket work during its outage."""

import asyncio
import subprocess
import sys

import pytest
from tests.integration.etcd_kit import a_site
from tests.kit.servers.fault_proxy import Fault, FaultProxy, FaultRule
from tests.processes import clean_env, running

pytestmark = pytest.mark.slow

# The outage lasts from its first line of input to its second.
PROGRAM = """
import sys
import woodpecker as wp

store, metadata, buffer = sys.argv[1:]
with wp.blocking.connect(store, metadata=metadata, buffer=buffer, background=False) as client:
    input("connected\\n")
    existed = client.log_exists("new")
    log = client.create_log("new")
    log.alter(retention_age_s=86_400)
    with log.open_writer() as writer:
        seq = writer.append(b"x")
    input(f"{existed} {seq} {log.describe().options.retention_age_s}\\n")
"""


@pytest.mark.parametrize("fault", [Fault.REFUSE_503, Fault.DROP], ids=["refusing", "hanging"])
async def test_a_program_with_a_buffer_creates_and_alters_a_log(tmp_path, seaweed, fault):
    async def answer():
        program.stdin.write(b"\n")
        program.stdin.flush()
        return await asyncio.to_thread(program.stdout.readline)

    proxy, buffer = FaultProxy(seaweed.endpoint), (tmp_path / "buffer").as_uri()
    async with a_site(tmp_path, seaweed) as site:
        site.use("today")
        store = site.store.replace(seaweed.endpoint, proxy.endpoint)
        argv = [sys.executable, "-c", PROGRAM, store, site.metadata, buffer]
        await proxy.start()
        try:
            with running(argv, stdin=subprocess.PIPE, env=clean_env(**site.credentials)) as program:
                assert await asyncio.to_thread(program.stdout.readline) == b"connected\n"
                proxy.add(FaultRule(fault=fault, delay_ms=5_000))
                assert await answer() == b"False 0 86400\n"
                proxy.clear()
                await answer()
                assert program.wait() == 0
        finally:
            await proxy.stop()
        site.etcd.lose_data()
        assert "log 'new' (86400 s)" in await site.must("--buffer", buffer, "repair", "--yes")
