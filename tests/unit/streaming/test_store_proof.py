"""A process is talked to only if it has our store: not the original of a copy, not whoever took its address."""

import pytest

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.log.metadata.proofs import ProofDesk
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.requests import DescribeCluster, Done, Proven
from woodpecker.streaming.store_proof import ProvenDialer
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.streaming.transport.services import Services
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Coordinator:
    def __init__(self) -> None:
        self.asked = 0

    async def assign(self, _):
        self.asked += 1
        return Done()


class Town:
    """One process at "there", and somebody with a store of his own who found its address."""

    def __init__(self, *, gives_proofs: bool = True, runtime=None) -> None:
        self.runtime = runtime or SystemRuntime()
        self.network = MemoryNetwork(self.runtime)
        self.store = MemoryMetadata(self.runtime)
        self.coordinator = Coordinator()
        self.desk = ProofDesk(self.store, self.runtime, "stream/n1")
        self.proofs = 0
        services = Services(
            assignment=self.coordinator,  # type: ignore[arg-type]
            prove=self._prove if gives_proofs else None,
        )
        self.network.serve("there", services)

    async def _prove(self) -> Proven:
        self.proofs += 1
        proof = await self.desk.give()
        return Proven(process=proof.process, token=proof.token)

    def endpoint(self, store: MemoryMetadata):
        dialer = ProvenDialer(self.network.dialer("here"), store, self.runtime, "here")
        return dialer.endpoint("there")


async def test_one_with_our_store_is_asked_once() -> None:
    town = Town()
    endpoint = town.endpoint(town.store)
    for _ in range(3):
        assert await endpoint.call(DescribeCluster()) == Done()
    assert (town.coordinator.asked, town.proofs) == (3, 1)


async def test_one_with_another_store_hears_nothing_but_the_question() -> None:
    town = Town()
    endpoint = town.endpoint(MemoryMetadata(town.runtime))
    with pytest.raises(Refused, match="has another store") as caught:
        await endpoint.call(DescribeCluster())
    assert caught.value.refusal.kind is ErrorCode.UNAVAILABLE
    with pytest.raises(Refused, match="has another store"):
        await endpoint.discover().receive()
    assert town.coordinator.asked == 0


async def test_after_a_failure_it_is_asked_again() -> None:
    town = Town()
    endpoint = town.endpoint(town.store)
    await endpoint.call(DescribeCluster())
    with pytest.raises(Refused):  # no such service there: its stream is refused, and nothing else
        await endpoint.status().receive()
    dialer = endpoint._dialer
    dialer.forget("there")
    await endpoint.call(DescribeCluster())
    assert town.proofs == 2


async def test_a_server_that_does_not_know_the_question_is_not_used() -> None:
    town = Town(gives_proofs=False)
    with pytest.raises(Refused, match="has another store"):
        await town.endpoint(town.store).call(DescribeCluster())
    assert town.coordinator.asked == 0


@on_virtual_time
async def test_a_slow_store_does_not_keep_members_apart(monkeypatch) -> None:
    town = Town(runtime=VirtualRuntime())

    def slowed(call):
        async def later(*args, **options):
            await town.runtime.sleep_ms(4_000)
            return await call(*args, **options)

        return later

    for name in ("get", "put"):
        monkeypatch.setattr(town.store, name, slowed(getattr(town.store, name)))
    endpoint = town.endpoint(town.store)
    with pytest.raises(Refused):
        await endpoint.call(DescribeCluster())
    assert await endpoint.call(DescribeCluster()) == Done()
