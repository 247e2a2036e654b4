"""A server under ``nohup`` outlives its terminal, and so do its child processes."""

import os
import signal

import psutil
import pytest
from tests.integration.streaming_kit import up

from woodpecker.app.streaming import connect


@pytest.mark.slow
async def test_workers_survive_a_hangup_that_their_parent_ignores(tmp_path):
    server = up(tmp_path)
    server.argv = ["setsid", "nohup", *server.argv, "--workers", "2", "--kafka", "off"]
    try:
        await server.start()
        (worker,) = psutil.Process(server.pid).children()
        os.killpg(server.pid, signal.SIGHUP)
        async with connect(server.address) as client:
            await client.create_channel("orders", partitions=4)
        assert worker.is_running()
        assert await server.end(signal.SIGTERM) == 0
        assert "has ended" not in server.log
    finally:
        server.cleanup()
