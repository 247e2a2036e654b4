"""A crowd of consumers makes neither the line of new connections nor the loop's iterations long."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack

import pytest

from woodpecker.kafka.acceptor import Acceptor
from woodpecker.kafka.response_memory import SENDING_BYTES, ResponseMemory
from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.runtime.tasks import TaskSet
from woodpecker.runtime.work_budget import WorkBudget
from woodpecker.streaming.node.memory import MemoryBudget


def test_a_crowd_is_accepted_within_a_few_iterations():
    peers = []

    class Noting(asyncio.Protocol):
        def connection_made(self, transport):
            peers.append(transport.get_extra_info("peername"))
            transport.close()

    async def play():
        make = Acceptor(Noting, TaskSet(SystemRuntime()))
        make.server = await asyncio.get_running_loop().create_server(make, "127.0.0.1", 0)
        with ExitStack() as stack:
            stack.callback(make.server.close)
            address = make.server.sockets[0].getsockname()
            crowd = [stack.enter_context(socket.create_connection(address)) for _ in range(80)]
            for _ in range(20):
                await asyncio.sleep(0)
            assert sorted(peers) == sorted(one.getsockname() for one in crowd)

    pytest.importorskip("uvloop").run(play())


async def test_large_responses_begin_in_order_and_a_few_at_a_time():
    budget, sending = MemoryBudget(), WorkBudget(SENDING_BYTES)
    crowd = [ResponseMemory(budget, str, sending) for _ in range(8)]
    for one in crowd:
        one.finish(SENDING_BYTES // 2)
    turns, counts = [asyncio.ensure_future(one.take_turn()) for one in crowd], set()
    for _ in range(10):
        await asyncio.sleep(0)
        done = [one.done() for one in turns]
        assert done == sorted(done, reverse=True)
        counts.add(sum(done))
    assert counts == {2, 4, 6, 8}


async def test_a_fetch_that_got_no_memory_counts_towards_the_next_turn():
    budget, sending = MemoryBudget(), WorkBudget(1)
    one = ResponseMemory(budget, str, sending)
    budget.add(budget.responses, budget.limit_bytes)
    assert not one.next.ask(SENDING_BYTES)
    assert not await one.wait(0)
    await one.take_turn()
    assert sending.is_spent
