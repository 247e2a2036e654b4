"""The subscriptions and queues that 27bd2caa stored continue exactly."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from tests.compatibility.stores.service.contents import ask
from tests.compatibility.stores.subscriptions import program
from tests.integration.streaming_kit import up
from tests.processes import clean_env

ARCHIVE = Path(__file__).with_name("27bd2caa.tar.xz")


@pytest.mark.parametrize("source", ["store", "backup"])
async def test_each_reader_gets_what_it_had_left_exactly_once(tmp_path, source):
    subprocess.run(["tar", "-C", tmp_path, "-xf", ARCHIVE], check=True)
    store, server = tmp_path / "store", up(tmp_path)
    if source == "backup":
        store.rename(tmp_path / "original")
        ask(store, "restore", str(tmp_path / "backup"))
    env = clean_env()
    finished = {name: [] for name in program.READERS}

    def finish(most):
        argv = [sys.executable, program.__file__, server.address, str(most)]
        for name, numbers in json.loads(subprocess.check_output(argv, env=env)).items():
            finished[name] += numbers

    try:
        await server.start()
        finish(7)
        ask(store, "cluster", "upgrade")
        finish(7)
        await server.kill()
        await server.start()
        finish(7)
        await server.kill()
        await server.start()
        finish(1_000)
    finally:
        server.cleanup()
    left = json.loads((tmp_path / "left.json").read_text())
    assert {name: sorted(numbers) for name, numbers in finished.items()} == left
