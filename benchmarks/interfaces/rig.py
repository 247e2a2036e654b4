"""A server on a disk with default settings, and a client process with the same source."""

import asyncio
import json
import os
import sys
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.interfaces.cases import Cost, Server
from tests.integration.released_kit import ROOT

from woodpecker.bench.processes import HOST, free_port, running, serving

SOURCE = str(ROOT / "src")
CASE_TIMEOUT_S = 300


@asynccontextmanager
async def measuring(source, parent):
    """Yields a function that measures a case. ``parent`` is a folder on the disk, or None."""
    with TemporaryDirectory(dir=parent) as folder:
        ports = free_port(), free_port(), free_port()
        server = Server(0, folder, *(f"{HOST}:{port}" for port in ports))
        argv = ["env", f"PYTHONPATH={source}", sys.executable, "-m", "woodpecker", "up"]
        argv += ["--store", server.store, "--port", str(ports[0]), "--kafka", server.kafka]
        argv += ["--http", server.http, "--console", "write"]
        async with serving(argv, ports[0], Path(folder, "up.log")) as process:
            described = json.dumps(server._replace(pid=process.pid))
            argv = [sys.executable, "-m", "benchmarks.interfaces.client", described]
            env = {"PYTHONPATH": f"{source}{os.pathsep}{ROOT}"}
            async with running(argv, stdin=PIPE, env=env) as client:

                async def measure(case, most, limit_s, counts_start=True):
                    asked = json.dumps([*case, most, limit_s, counts_start])
                    client.stdin.write(f"{asked}\n".encode())
                    line = await asyncio.wait_for(client.stdout.readline(), CASE_TIMEOUT_S)
                    assert line, f"{case.way} has failed, with {case.shape}"
                    return Cost(*json.loads(line))

                yield measure
