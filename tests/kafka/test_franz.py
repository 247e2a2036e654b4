"""The group tests of franz-go, as its makers wrote them, on three members that are killed, moved and drained.

They chain groups whose members come and go, and fail if a record is lost, repeated or out of order.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import subprocess

import pytest
from tests.integration.test_members import Cluster
from tests.kafka.conftest import built_by_go
from tests.kafka.test_cluster import start_for_kafka

PACKAGE = "github.com/twmb/franz-go/pkg/kgo"
BALANCERS = ("range", "cooperative-sticky", "cooperative-sticky/static")
PAUSE_S = 3


async def kill(cluster, number):
    victim = cluster.members[number % 3]
    await victim.kill()
    await asyncio.sleep(PAUSE_S)
    await victim.start()


async def move(cluster, number):
    for pchannel in range(number % 4, 16, 4):
        await cluster.shell("assignment", "move", f"p{pchannel}")


async def drain(cluster, number):
    name = f"member-{number % 3 + 1}"
    await cluster.shell("node", "drain", name, "--wait")
    await cluster.shell("node", "cancel-drain", name)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("strike", [kill, move, drain])
async def test_groups_of_franz_go(strike, tmp_path):
    program = await asyncio.to_thread(built_by_go, tmp_path / "kgo", "test", "-c", PACKAGE)
    argv = [program, "-test.v", "-test.run", "^TestGroupETL$", "-test.timeout", "2m"]
    cluster, output = Cluster(tmp_path), tmp_path / "kgo.log"
    try:
        seeds = ",".join(await start_for_kafka(cluster))
        env = os.environ | {"KGO_SEEDS": seeds, "KGO_TEST_RECORDS": "50000"}
        with output.open("w") as file:
            running = await asyncio.create_subprocess_exec(
                *argv, env=env, stdout=file, stderr=subprocess.STDOUT
            )
        try:
            for strikes in itertools.count():
                await asyncio.sleep(PAUSE_S)
                if running.returncode is not None:
                    break
                await strike(cluster, strikes)
        finally:
            if running.returncode is None:
                running.kill()
            await running.wait()
    finally:
        await asyncio.gather(*(member.stop() for member in cluster.members))
    said = [line.strip() for line in output.read_text().splitlines() if not line.startswith("[")]
    assert running.returncode == 0, "\n".join(said[:50])
    assert strikes
    for balancer in BALANCERS:
        assert any(line.startswith(f"--- PASS: TestGroupETL/{balancer} ") for line in said)
