"""A user's program with the released client keeps working while its log is split twice."""

import asyncio
import signal
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

from tests.integration.access.access_kit import Secured
from tests.integration.released_kit import released_env
from tests.processes import running_async

from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests import DescribeCluster, SetPolicy
from woodpecker.streaming.requests.splits import Portion, SplitLog

PROGRAM = Path(__file__).with_name("split_program.py")
NAMES = ("busy", "idle", "forbidden")
GRANTS = {"ann": [("read", "*"), ("write", "busy"), ("write", "idle")]}


async def split_off(client, numbers):
    """Move these partitions of each channel to a new log in the other process."""
    env = client.environment
    channels = [await client.open_channel(name) for name in NAMES]
    moving = [channel.partition(number) for channel in channels for number in numbers]
    await moving[0].read_point()
    (parent,) = {one.pchannel for one in moving}
    nodes = (await ask_coordinator(env, DescribeCluster(), "describe")).nodes

    def request(entry):
        (other,) = {one.node for one in nodes} - {entry.node}
        portion = Portion(node=other, slots=sorted(slot_of(one.vcid) for one in moving))
        return SplitLog(pchannel=parent, term=entry.term, portions=[portion])

    await ask_owner(env, parent, request, "split")
    while moving[0].pchannel == parent:
        await asyncio.sleep(0.05)


async def test_busy_and_idle_handles_of_a_released_client_follow_two_splits(tmp_path):
    env, service = released_env(), Secured(tmp_path)
    server = service.process
    server.argv += ["--pchannels", "1"]
    try:
        await service.start(GRANTS)
        async with service.client() as client:
            # A move that interrupts the forbidden write would rightly leave its outcome unknown.
            await ask_coordinator(client.environment, SetPolicy(balance=False), "keep logs")
            for name in NAMES:
                await client.create_channel(name, partitions=3)
        await server.end(signal.SIGTERM)
        server.argv = [*server.argv[: server.argv.index("--kafka")], "--workers", "2"]
        await server.start()
        argv = sys.executable, PROGRAM, f"grpc://{server.address}", service.keys["ann"]
        async with (
            running_async(argv, env=env, stdin=PIPE) as program,
            asyncio.timeout(90),
            service.client() as client,
        ):
            assert await program.stdout.readline() == b"ready\n"
            await split_off(client, [1, 2])
            await split_off(client, [2])
            program.stdin.close()
            assert await program.wait() == 0
        assert await server.end(signal.SIGTERM) == 0
        assert "Traceback" not in server.log
    finally:
        server.cleanup()
