"""Nodes and writers of 0.5.0 and of this version share an ensemble, and the writers are paused."""

from __future__ import annotations

import asyncio
import signal
import sys
from contextlib import AsyncExitStack

from tests.integration.released_kit import released_env
from tests.kit.servers.logstore import LogStoreNode
from tests.processes import running_async

import woodpecker as wp
from woodpecker.log.rules.ids import State

RELEASE = "b1a14c03"

IMPATIENT_NODE = """
from woodpecker.__main__ import main
from woodpecker.log.rules import silent_writers as rules
rules.QUIET_MS, rules.OVERDUE_MS, rules.TURN_MS = 500, 2_000, 0
main()
"""

# It stops before it has told the nodes that its entry is acknowledged.
PAUSED_WRITER = """
import asyncio, os, signal, sys
import woodpecker as wp
from woodpecker.log.segments.quorum import watch
watch.TELL_MS = 1e9

async def main():
    async with wp.connect(sys.argv[1], background=False) as client:
        async with await (await client.open_log(sys.argv[2])).open_writer() as writer:
            print(await writer.append(b"one"), flush=True)
            os.kill(os.getpid(), signal.SIGSTOP)
            print(await writer.append(b"two"), flush=True)

asyncio.run(main())
"""


async def payloads(log):
    return [bytes(entry.payload) async for entry in log.read()]


async def states(log):
    return [segment.state for segment in (await log.describe()).segments]


async def test_entries_become_readable_and_both_writers_keep_their_logs(tmp_path):
    store, old = f"file://{tmp_path}/store", released_env(RELEASE)
    impatient = sys.executable, "-c", IMPATIENT_NODE
    nodes = [
        LogStoreNode("n1", tmp_path, store=store, env=old),
        LogStoreNode("n2", tmp_path, store=store, env=old),
        LogStoreNode("n3", tmp_path, store=store, program=impatient),
    ]
    async with AsyncExitStack() as stack, asyncio.timeout(120):
        async with wp.connect(store) as client:
            await client.create_log("first")
        for node in nodes:
            stack.push_async_callback(node.kill)
        await asyncio.gather(*(node.start() for node in nodes))
        url = "wp://" + ",".join(node.address for node in nodes)
        client = await stack.enter_async_context(wp.connect(url, background=False))
        logs, writers = {}, []
        for name, options in (("old", {"env": old}), ("new", {})):
            logs[name] = await client.create_log(name, segment_max_age_s=1)
            argv = sys.executable, "-c", PAUSED_WRITER, url, name
            writers.append(await stack.enter_async_context(running_async(argv, **options)))
            assert await writers[-1].stdout.readline() == b"0\n"
        for log in logs.values():
            while await payloads(log) != [b"one"]:
                await asyncio.sleep(0.1)
        while await states(logs["new"]) != [State.SEALED]:
            await asyncio.sleep(0.1)
        # This segment is the older one, so it would have been closed first.
        assert await states(logs["old"]) == [State.OPEN]
        for writer, log in zip(writers, logs.values(), strict=True):
            writer.send_signal(signal.SIGCONT)
            assert await writer.stdout.readline() == b"1\n"
            assert await writer.wait() == 0
            assert await payloads(log) == [b"one", b"two"]
