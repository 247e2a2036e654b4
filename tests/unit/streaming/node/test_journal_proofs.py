"""In mode quorum, the journals prove a read point, and never one of a replaced leader [C820]."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace
from tests.unit.kafka.service_kit import service_on
from tests.unit.log.journal.fleet_kit import Fleet, a_fleet
from tests.unit.streaming.node.kit import LOG, VCID, Cluster, Member, P, Site

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Unavailable
from woodpecker.log.rules import journal_proofs as rules
from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.segments.quorum.recovery import NOTHING
from woodpecker.log.segments.quorum.store import QuorumSegments
from woodpecker.log.upkeep.deletion import delete_log
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.requests import GetReadPoint
from woodpecker.testing.virtual import on_virtual_time

JOURNALS = ("j1", "j2", "j3")
TRIP_MS = 100


class SiteWithJournals(Site):
    default_kind = Kind.QUORUM

    def __init__(self, cluster: ClusterWithJournals, number: int) -> None:
        super().__init__(cluster, number)
        self.name = f"site{number}"
        self._on_journals = cluster.fleet.client(self.name).adapters.segments(Kind.QUORUM, "")

    def segments(self, kind: Kind, storage: str):
        return self._on_journals if kind is Kind.QUORUM else super().segments(kind, storage)


class ClusterWithJournals(Cluster):
    def __init__(self, fleet: Fleet) -> None:
        super().__init__()
        self.fleet, self.bucket, self.records = fleet, fleet.bucket, fleet._records

    def site(self) -> Site:
        self._sites += 1
        return SiteWithJournals(self, self._sites)


@asynccontextmanager
async def a_leader():
    async with a_fleet(*JOURNALS) as fleet:
        cluster = ClusterWithJournals(fleet)
        await cluster.start()
        try:
            member = await cluster.node("n1")
            await cluster.assign(member)
            await cluster.create(member)
            await fleet.settle(500)
            yield cluster, member
        finally:
            for one in cluster.members.values():
                one.site.on_metadata.delay_ms = 0
            await cluster.stop()


async def read_point(member: Member):
    return (await member.endpoint.call(GetReadPoint(pchannel=P, vcid=VCID))).position


async def trips(member: Member, calls: int = 1) -> int:
    """Return the sequential requests to the store that concurrent read points wait for."""
    member.site.on_metadata.delay_ms = member.site.on_objects.delay_ms = TRIP_MS
    begun_ms = member.site.runtime.monotonic_ms()
    await asyncio.gather(*(read_point(member) for _ in range(calls)))
    return int((member.site.runtime.monotonic_ms() - begun_ms + 1) // TRIP_MS)


async def assert_moved(member: Member) -> None:
    with pytest.raises(Refused) as refused:
        await read_point(member)
    assert refused.value.refusal.kind is ErrorCode.MOVED


@pytest.mark.parametrize("calls", [1, 8])
@pytest.mark.parametrize("silent", [(), ("j2",)])
@on_virtual_time
async def test_a_read_point_waits_for_no_request_to_the_store(calls, silent) -> None:
    async with a_leader() as (cluster, member):
        for journal in silent:
            cluster.fleet.network.cut(member.site.name, journal)
        assert await trips(member, calls) == 0


@pytest.mark.parametrize(("mode", "expected"), [("quorum", 0), ("object", 1)])
@on_virtual_time
async def test_the_round_trips_of_catch_up_on_a_distant_bucket(mode, expected) -> None:
    async with a_fleet(*JOURNALS) as fleet:
        site = ClusterWithJournals(fleet).site()
        site.default_kind = Kind(mode)
        await site.client.open()
        async with service_on(site.client) as service:
            channel = await service.native.create_channel("rows", partitions=3)
            async with channel.consume() as reader, channel.producer() as producer:

                async def follow():
                    async for _ in reader:
                        pass

                following = asyncio.create_task(follow())
                await reader.catch_up()
                site.on_metadata.delay_ms = site.on_objects.delay_ms = TRIP_MS
                counts = set()
                for number in range(15):
                    await fleet.settle(1_000)
                    await producer.send(b"x", key=str(number))
                    begun_ms = site.runtime.monotonic_ms()
                    await reader.catch_up()
                    counts.add(int((site.runtime.monotonic_ms() - begun_ms + 1) // TRIP_MS))
                site.on_metadata.delay_ms = site.on_objects.delay_ms = 0
                await cancel_and_wait(following)
        assert counts == {expected}


@on_virtual_time
async def test_steady_reads_renew_the_lease_in_the_background() -> None:
    async with a_leader() as (cluster, member):
        for _ in range(30):
            assert await trips(member) == 0
            await cluster.fleet.settle(1_000)


@on_virtual_time
async def test_only_the_first_read_after_a_long_pause_waits_for_the_manifest() -> None:
    async with a_leader() as (cluster, member):
        await cluster.fleet.settle(rules.LEASE_MS)
        assert [await trips(member), await trips(member)] == [1, 0]


@on_virtual_time
async def test_the_manifest_decides_if_two_journals_are_silent() -> None:
    async with a_leader() as (cluster, member):
        before = await read_point(member)
        for journal in JOURNALS[1:]:
            cluster.fleet.network.cut(member.site.name, journal)
        assert await trips(member) > 0
        assert await read_point(member) >= before


@pytest.mark.parametrize("unfenced", JOURNALS)
@on_virtual_time
async def test_a_replaced_leader_gets_no_proof(unfenced) -> None:
    async with a_leader() as (cluster, old):
        new = await cluster.node("n2")
        cluster.fleet.network.cut(new.site.name, unfenced)
        await cluster.assign(new)
        await assert_moved(old)


@on_virtual_time
async def test_a_journal_that_has_lost_data_proves_nothing() -> None:
    async with a_leader() as (cluster, member):
        cluster.fleet.network.cut(member.site.name, "j1")
        (log,) = cluster.fleet.node("j2").copies.logs.values()
        (copy,) = log.copies.values()
        copy.state = replace(copy.state, is_unsure=True)
        assert await trips(member) > 0


@on_virtual_time
async def test_a_leader_that_has_closed_its_segment_unknowingly_gets_no_proof() -> None:
    """Its CAS for a change of mode has landed, so the successor has nothing to fence."""
    async with a_leader() as (cluster, old):
        for journal in JOURNALS:
            cluster.fleet.processes[journal].metadata.is_away = True
        catalog, may_return = old.site.env.catalog, asyncio.Event()
        change = catalog.change

        async def answered_late(*args, **options):
            changed = await change(*args, **options)
            await may_return.wait()
            return changed

        await cluster.log.alter(mode="object")
        catalog.change = answered_late
        old.leader.writer.roll()
        await cluster.fleet.settle(100)
        assert (await cluster.log.describe()).segments[0].state is State.CLOSED
        await cluster.assign(await cluster.node("n2"))
        assert not any(cluster.fleet.node(one).writing.fenced for one in JOURNALS)
        await assert_moved(old)
        may_return.set()


async def accept_loss(cluster: ClusterWithJournals, monkeypatch) -> None:
    """The operator reaches no journal, and so fences none."""

    async def unreachable(*_, **__):
        raise Unavailable("no journal answers")

    with monkeypatch.context() as patch:
        patch.setattr(QuorumSegments, "recover", unreachable)
        patch.setattr(QuorumSegments, "salvage", lambda *_, **__: asyncio.sleep(0, NOTHING))
        assert (await cluster.log.recover(accept_loss=True)).loss is not None


async def switch_and_accept_loss(cluster: ClusterWithJournals, monkeypatch) -> None:
    await cluster.log.alter(mode="object")
    await accept_loss(cluster, monkeypatch)


async def delete_by_force(cluster: ClusterWithJournals, _monkeypatch) -> None:
    site = cluster.site()
    await site.client.open()
    await delete_log(site.env, LOG, force=True)
    await site.client.create_log(LOG, timestamps="exact")


@pytest.mark.parametrize("waits", [True, False])
@pytest.mark.parametrize("operation", [accept_loss, switch_and_accept_loss, delete_by_force])
@on_virtual_time
async def test_a_successor_outwaits_a_leader_that_was_not_fenced(
    operation, waits, monkeypatch
) -> None:
    """Without the wait, the old leader gives a read point after the new one has written."""
    if not waits:
        monkeypatch.setattr(rules, "WAIT_MS", 0)
    async with a_leader() as (cluster, old):
        # The journals would otherwise learn from the manifest that the segment has ended.
        for journal in JOURNALS:
            cluster.fleet.processes[journal].metadata.is_away = True
        await operation(cluster, monkeypatch)
        await cluster.assign(await cluster.node("n2"))
        if waits:
            await assert_moved(old)
        else:
            await read_point(old)


@on_virtual_time
async def test_only_the_first_leader_after_a_loss_waits(monkeypatch) -> None:
    async with a_leader() as (cluster, _):
        await accept_loss(cluster, monkeypatch)
        await cluster.assign(await cluster.node("n2"))
        begun_ms = cluster.runtime.monotonic_ms()
        await cluster.assign(await cluster.node("n3"))
        assert cluster.runtime.monotonic_ms() - begun_ms < rules.LEASE_MS
