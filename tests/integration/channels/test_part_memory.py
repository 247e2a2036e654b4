"""Parts that arrive by gRPC wait for their own share of a member's memory."""

import asyncio

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.rules.snapshot_parts import OBJECT_BYTES
from woodpecker.streaming.core.memory import LARGE_COPIES, Purpose
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.streaming.requests import CursorList, ListCursors
from woodpecker.streaming.requests.parts import GetPart, PartData, PartStored, PutPart
from woodpecker.streaming.requests.replicas import ReplicaRef
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.services import Services

PART = {"replica": ReplicaRef(channel="rows", name="state"), "prefix": "p/", "part": "0"}


class SlowStore:
    """A handler with the memory for two parts, whose store answers once it is ``open``."""

    def __init__(self):
        self.memory = MemoryBudget(8 * 2 * LARGE_COPIES * OBJECT_BYTES)
        self.open, self.begun = asyncio.Event(), 0

    def part_memory(self):
        return self.memory.reserve(Purpose.SNAPSHOTS, LARGE_COPIES * OBJECT_BYTES)

    async def handle(self, request):
        if isinstance(request, ListCursors):
            return CursorList(cursors=())
        self.begun += 1
        await self.open.wait()
        return PartStored() if isinstance(request, PutPart) else PartData(data=bytes(OBJECT_BYTES))

    async def until(self, held, waiting):
        wanted = held * LARGE_COPIES * OBJECT_BYTES, waiting
        async with asyncio.timeout(30):
            while wanted not in [
                (part.held_bytes, part.waiting)
                for part in self.memory.report().parts
                if part.purpose == Purpose.SNAPSHOTS
            ]:
                await asyncio.sleep(0.01)


async def test_parts_wait_for_memory_and_delay_no_other_request():
    runtime, handler = SystemRuntime(), SlowStore()
    server, dialer = await GrpcServer.open("127.0.0.1:0", runtime), GrpcDialer(runtime)
    try:
        await server.start(Services(handler=handler))
        there = dialer.endpoint(server.address)
        asked = [
            PutPart(**PART, data=bytes(OBJECT_BYTES)),
            GetPart(**PART, length=OBJECT_BYTES),
        ] * 4
        calls = [asyncio.ensure_future(there.call(one, timeout_ms=60_000)) for one in asked]
        await handler.until(held=2, waiting=6)
        await there.call(ListCursors(pchannel="p0"))
        assert handler.begun <= 2
        calls.pop().cancel()
        handler.open.set()
        await asyncio.gather(*calls)
        await handler.until(held=0, waiting=0)
    finally:
        await dialer.close()
        await server.close()
