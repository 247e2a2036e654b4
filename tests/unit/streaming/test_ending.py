"""Whoever comes, or still waits, while a part of the service ends is told so; nothing is left running."""

import asyncio

import pytest

import woodpecker as wp
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import Unavailable
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.streaming.auth.audit import AuditLog
from woodpecker.streaming.coordinator.discovering import Publisher
from woodpecker.streaming.core.access.events import Event
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.frames import Close, DiscoverHello
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.streaming.node.read.runs import Runs
from woodpecker.streaming.node.read.tail import TailBudget
from woodpecker.streaming.store_proof import ProvenDialer
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.streaming.transport.services import Services
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Publishing:
    def __init__(self, publisher):
        self.discover = publisher.serve


@on_virtual_time
async def test_a_hello_that_comes_after_the_coordinator_was_deposed_gets_no_stale_map():
    runtime = VirtualRuntime()
    network, publisher = MemoryNetwork(runtime), Publisher(runtime, 1, lambda _: None)
    server = network.serve("c", Services(assignment=Publishing(publisher)))
    stream = network.dialer().endpoint("c").discover()
    await asyncio.sleep(1)
    publisher.end()
    await stream.send(DiscoverHello(client="late"))
    async with asyncio.timeout(60):
        assert await stream.receive() == Close()
    assert publisher.streams == 0
    await server.close()


async def test_who_waits_for_the_log_is_refused_and_not_cancelled_when_its_owner_ends(tmp_path):
    async with wp.connect(str(tmp_path), background=False) as client:
        runs = Runs(Lineage(await client.create_log("p0")), SystemRuntime(), TailBudget(1 << 20, 0))
        waiting = asyncio.create_task(runs.at(0, 1))
        await asyncio.sleep(0)
        await runs.close()
        (outcome,) = await asyncio.gather(waiting, return_exceptions=True)
    assert isinstance(outcome, Unavailable)


@on_virtual_time
async def test_who_waits_for_a_proof_is_refused_and_not_cancelled_when_the_process_ends():
    runtime = VirtualRuntime()
    network = MemoryNetwork(runtime)
    server = network.serve("there", Services(prove=asyncio.Event().wait))
    plain = network.dialer()
    dialer = ProvenDialer(plain, MemoryMetadata(runtime), runtime, "here")
    waiting = asyncio.create_task(dialer.check(plain.endpoint("there")))
    await asyncio.sleep(0.1)
    await dialer.end()
    (outcome,) = await asyncio.gather(waiting, return_exceptions=True)
    assert isinstance(outcome, Refused)
    assert outcome.refusal.kind is ErrorCode.UNAVAILABLE
    await server.close()


@pytest.mark.parametrize("refused", ["", "no right"])
async def test_an_event_after_the_trail_was_closed_goes_to_the_process_log(
    tmp_path, caplog, refused
):
    async with wp.connect(str(tmp_path), background=False) as client:
        audit_log = AuditLog(client, SystemRuntime(), "n0")
        await audit_log.close()
        before = asyncio.all_tasks()
        audit_log.add(Event(who="ann", what="delete channel", name="orders", refused=refused))
        assert asyncio.all_tasks() == before
    assert "orders" in caplog.text
