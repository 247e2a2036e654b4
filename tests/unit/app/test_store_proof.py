"""Nodes of the original are left alone by whoever has a copy: a proof tells the two apart."""

import asyncio

import pytest
from tests.kit.conformance.transport import Node
from tests.kit.sim.network import MemoryNetwork

from woodpecker.app.store.proof import ProvenTransport
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.formats.messages import Done, Prove, Proven
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.log.metadata.proofs import ProofDesk, is_same_store
from woodpecker.log.rules.proofs import KEPT_TOKENS, Proof, Tokens
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

ADDRESS = "n1:7100"


async def copy_of(store: MemoryMetadata, runtime: VirtualRuntime) -> MemoryMetadata:
    made = MemoryMetadata(runtime)
    for record in await store.list(""):
        await made.put(record.key, record.value, expect=None)
    return made


class Cluster:
    """A node that gives proofs, and its store."""

    def __init__(self) -> None:
        self.runtime = VirtualRuntime(1)
        self.store = MemoryMetadata(self.runtime)
        self.desk = ProofDesk(self.store, self.runtime, "logstore/n1")
        self.asked = 0
        self.network = MemoryNetwork(self.runtime)
        self.node = Node()
        self.node.on_request = self.answer
        self.network.serve(ADDRESS, self.node)
        self.tasks: list[asyncio.Task[None]] = []

    def answer(self, request, _payload, responder):
        if not isinstance(request, Prove):
            responder.reply(Done())
            return
        self.asked += 1

        async def give() -> None:
            responder.reply(Proven(proof=await self.desk.give()))

        self.tasks.append(self.runtime.spawn(give(), "proof"))

    def client(self, metadata: MemoryMetadata) -> ProvenTransport:
        made = ProvenTransport(self.network.transport())
        made.metadata = metadata
        return made


@on_virtual_time
async def test_a_node_is_used_by_its_own_store_and_not_by_a_copy():
    cluster = Cluster()
    ours = cluster.client(cluster.store)
    await ours.connect(ADDRESS, timeout_ms=1000)
    await ours.connect(ADDRESS, timeout_ms=1000)
    assert cluster.asked == 1, "once for each process"
    copied = cluster.client(await copy_of(cluster.store, cluster.runtime))
    with pytest.raises(InvalidRequest, match=r"is a copy.*woodpecker backup"):
        await copied.connect(ADDRESS, timeout_ms=1000)


@on_virtual_time
async def test_those_who_ask_together_share_a_proof_and_a_later_one_is_new():
    runtime = VirtualRuntime(2)

    class Far(MemoryMetadata):
        async def put(self, key, value, *, expect):
            await runtime.sleep_ms(10)
            return await super().put(key, value, expect=expect)

    store = Far(runtime)
    desk = ProofDesk(store, runtime, "logstore/n1")
    together = await asyncio.gather(*(desk.give() for _ in range(50)))
    assert len(set(together)) <= 2
    before = await copy_of(store, runtime)
    later = await desk.give()
    assert later not in together
    assert await is_same_store(store, later)
    assert await is_same_store(store, together[0])
    assert not await is_same_store(before, later), "a copy made before it was asked for"
    assert not await is_same_store(MemoryMetadata(runtime), later)


@on_virtual_time
async def test_without_its_store_a_process_gives_no_proof():
    runtime = VirtualRuntime(3)

    class Away(MemoryMetadata):
        async def get(self, key):
            raise Unavailable("away")

    with pytest.raises(Unavailable, match="logstore/n1 cannot read its store"):
        await ProofDesk(Away(runtime), runtime, "logstore/n1").give()


def test_only_the_newest_tokens_are_kept():
    held = Tokens(tokens=())
    for number in range(KEPT_TOKENS + 1):
        held = held.with_new(f"t{number}")
    assert len(held.tokens) == KEPT_TOKENS
    assert held.show(Proof(process="p", token=f"t{KEPT_TOKENS}"))
    assert not held.show(Proof(process="p", token="t0"))
