"""A native producer's credit follows the window of a log in a distant bucket, on virtual time."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from statistics import median

import pytest
from tests.tiers import first_in_ci

from woodpecker.app.streaming import access_of
from woodpecker.base.host.memory import WINDOWS
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.errors import OutcomeUnknown
from woodpecker.server.memory import streaming_within
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.write.in_flight import InFlightWindow
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.memory import Purpose, part_bytes
from woodpecker.streaming.core.write import credit
from woodpecker.streaming.core.write.rates import Mode
from woodpecker.streaming.node.write import pressure
from woodpecker.streaming.node.write.produce_stream import CREDIT_BYTES
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import on_virtual_time

MIB = 1 << 20
# Large rows keep the test cheap. A call is as large as 256 rows of 3 kB.
ROW = bytes(192 << 10)
ROWS = [ROW] * 3
CALL_BYTES = 4 * len(ROW)
ONE_LOG = replace(DEFAULTS, pchannels=1, expected_nodes=1)


@pytest.fixture(autouse=True)
def _budget(monkeypatch):
    monkeypatch.setattr(WINDOWS, "limit_bytes", 1 << 30)
    WINDOWS.forget()


class Service:
    """Members on a model of a bucket, and the floods that clients send to its only channel."""

    def __init__(self, stack, bucket, settings):
        self.stack, self.bucket, self.settings = stack, bucket, settings
        self.network = MemoryNetwork(bucket.runtime)
        self.members, self.tasks, self.acked, self.called = [], [], [], 0

    async def start(self, name):
        store = await self.stack.enter_async_context(self.bucket.connect(background=False))
        self.store, member = store, SimulatedMember(store, self.network, name, self.settings)
        self.members.append(await self.stack.enter_async_context(member))

    @property
    def leader(self):
        owners = [owner for one in self.members for owner in one.node.owners.values()]
        return next(owner.serving for owner in reversed(owners) if owner.serving)

    async def client(self):
        client = StreamingClient(self.network.dialer(), ["a", "b"], runtime=self.bucket.runtime)
        return await self.stack.enter_async_context(client)

    async def producer(self, **options):
        channel = await (await self.client()).open_channel("rows")
        return await channel.producer(**options).open()

    async def flood(self, *, submits=False, **options):
        async def send():
            while True:
                number = self.called = self.called + 1
                rows = [number.to_bytes(4) + ROW[4:], *ROWS]
                if submits:
                    for row in rows:
                        await producer.ready()
                        last = producer.submit(row)
                    self.acked.append((await last, number))
                else:
                    self.acked.append(((await producer.send_many(rows))[0], number))

        producer = await self.producer(**options)
        self.tasks += [asyncio.create_task(send()) for _ in range(128)]
        return producer

    async def mb_s(self, seconds):
        """Return the rate, and check all the time that the log's queue is no backlog."""
        before = len(self.acked)
        for _ in range(int(seconds * 20)):
            await asyncio.sleep(0.05)
            assert self.leader.rate.mode is Mode.NORMAL
        return (len(self.acked) - before) * CALL_BYTES / seconds / 1e6

    async def stop_floods(self):
        await cancel_and_wait(*self.tasks)


@asynccontextmanager
async def a_service(settings=ONE_LOG, link_mb_s=None):
    async with AsyncExitStack() as stack:
        service = Service(stack, ModelBucket(Distance(put_ms=60), link_mb_s=link_mb_s), settings)
        await service.start("a")
        service.channel = await (await service.client()).create_channel("rows")
        try:
            yield service
        finally:
            await service.stop_floods()


def credit_of(producer):
    return producer._lane._link.credit_bytes


async def credits_of(producer, seconds=0.5):
    """Sample a credit. One slow PUT can empty the window, so no single moment will do."""
    found = []
    for _ in range(int(seconds * 50)):
        await asyncio.sleep(0.02)
        found.append(credit_of(producer))
    return found


async def until(is_met):
    async with asyncio.timeout(1):
        while not is_met():
            await asyncio.sleep(0.02)


@pytest.mark.deep
@pytest.mark.parametrize("submits", first_in_ci(1, [False, True]))
@on_virtual_time
async def test_credit_queue_and_batches_grow_with_the_window_and_return(submits):
    async with a_service() as service:
        producer = await service.flood(submits=submits)
        await service.mb_s(2)
        assert await service.mb_s(1.5) > 250
        await until(lambda: producer.session.room.limit_bytes > 64 * MIB)
        assert producer.session.room.limit_bytes <= 80 * MIB
        await until(lambda: service.leader.credits.extra_bytes > 48 * MIB)
        await service.stop_floods()
        await producer.flush()
        assert (credit_of(producer), producer.session.room.limit_bytes) == (CREDIT_BYTES, 32 * MIB)
        assert service.leader.credits.extra_bytes == WINDOWS.lent_bytes == 0


@pytest.mark.deep
@on_virtual_time
async def test_a_client_that_merges_nothing_follows_the_credit_and_a_chosen_queue_stays(
    monkeypatch,
):
    monkeypatch.setattr(InFlightWindow, "merge", lambda *_: [])
    async with a_service() as service:
        producer = await service.flood(queue_max_bytes=20 * MIB)
        assert await service.mb_s(2) > 50
        assert max(await credits_of(producer)) > CREDIT_BYTES
        assert producer.session.room.limit_bytes == 20 * MIB


@pytest.mark.deep
@on_virtual_time
async def test_a_light_producer_does_not_wait_behind_heavy_ones_which_share_equally():
    now = asyncio.get_running_loop().time
    async with a_service() as service:
        light, heavy, waits = await service.producer(), [await service.flood()], []
        await service.mb_s(1.5)
        heavy.append(await service.flood())
        await service.mb_s(1)
        for _ in range(5):
            begun = now()
            await light.send(b"x")
            waits.append(now() - begun)
        # It waits for the slowest of the full blocks in flight, each of which takes about 110 ms.
        assert median(waits) < 0.25
        own, first, second = map(median, await asyncio.gather(*map(credits_of, [light, *heavy])))
        assert own == CREDIT_BYTES < min(first, second)
        assert abs(first - second) < first / 3


@pytest.mark.deep
@on_virtual_time
async def test_a_small_member_grants_only_what_its_budget_has_and_takes_it_back():
    settings = streaming_within(ONE_LOG, 512 * MIB, 1, has_journal=False)
    WINDOWS.limit_bytes = part_bytes(settings.budget_bytes, Purpose.TRANSFERS)
    async with a_service(settings) as service:
        producer, memory = await service.flood(), service.members[0].node.memory
        assert max(await credits_of(producer, 2)) < settings.queue_bytes + WINDOWS.limit_bytes
        await until(lambda: credit_of(producer) > CREDIT_BYTES)
        memory.add(memory.requests, memory.requests.limit_bytes + 1)
        await until(lambda: credit_of(producer) == CREDIT_BYTES)
        assert set(await credits_of(producer)) == {CREDIT_BYTES}
        memory.add(memory.requests, -memory.requests.limit_bytes - 1)


@pytest.mark.deep
@pytest.mark.parametrize("has_journal", first_in_ci(1, [False, True]))
@on_virtual_time
async def test_one_producer_does_not_overfill_a_small_queue(has_journal):
    settings = streaming_within(ONE_LOG, 512 * MIB, 4, has_journal=has_journal)
    async with a_service(settings) as service:
        producer = await service.flood(submits=True)
        assert await service.mb_s(4) > 25
        assert max(await credits_of(producer)) < settings.queue_bytes


@pytest.mark.deep
@on_virtual_time
async def test_a_slow_link_gets_no_wider_credit():
    async with a_service(link_mb_s=20) as service:
        producer = await service.flood()
        for _ in range(60):
            await asyncio.sleep(0.1)
            assert credit_of(producer) == CREDIT_BYTES
        assert len(service.acked) * CALL_BYTES > 80e6


@pytest.mark.deep
@on_virtual_time
async def test_a_quota_holds_and_keeps_the_batches_small():
    async with a_service() as service:
        access = access_of(service.store)
        await access.change(lambda rules: users.with_quota(rules, "rows", Quota(bytes_s=4_000_000)))
        await asyncio.sleep(5)
        await service.flood()
        await asyncio.sleep(20)
        assert 0.7 * 20 * 4e6 < len(service.acked) * CALL_BYTES < 22 * 4e6
        await service.stop_floods()
        assert {len(batch) async for batch in service.channel.consume_batches(end="tail")} == {4}


@pytest.mark.deep
@on_virtual_time
async def test_a_failover_with_full_windows_loses_and_repeats_nothing():
    async with a_service() as service:
        await service.start("b")
        producer, first = await service.flood(), service.leader
        await service.mb_s(1.5)
        await until(lambda: producer._lane._link.out_bytes > 2 * CREDIT_BYTES)
        # The blocks in flight still reach the log, but nobody learns that.
        service.network.snap("client", first.context.node)
        first.sequencer.end(OutcomeUnknown("a test ends this leader"))
        before = len(service.acked)
        async with asyncio.timeout(15):
            while len(service.acked) < before + 200:
                await asyncio.sleep(0.1)
        assert service.leader.term > first.term
        await service.stop_floods()
        await producer.close()
        stored = [
            (one.position, int.from_bytes(one.payload[:4]))
            async for one in service.channel.consume(end="tail")
        ]
        numbers = [number for _, number in stored[::4]]
        assert numbers == list(range(1, len(numbers) + 1))
        assert service.acked == stored[::4][: len(service.acked)]


@pytest.mark.parametrize("saves", [True, False])
@on_virtual_time
async def test_a_fast_log_is_slowed_only_if_its_checkpoints_are_late(monkeypatch, saves):
    monkeypatch.setattr(pressure, "SOFT_UNSAVED_BYTES", 100_000)
    settings = replace(ONE_LOG, checkpoint_bytes=25_000 if saves else 1 << 30)
    async with a_service(settings) as service:
        producer, modes = await service.producer(), set()
        for _ in range(40):
            await producer.send(bytes(40_000))
            modes.add(service.leader.rate.mode)
        assert (modes == {Mode.NORMAL}) == saves


@pytest.mark.parametrize("streams", [1, 2, 7, 10_000])
@pytest.mark.parametrize("others_bytes", [0, 30 * MIB, 1 << 30])
def test_wide_credits_together_fit_into_the_queue_beside_the_others(streams, others_bytes):
    shared = credit.shared_bytes(queue_bytes=48 * MIB, borrowed_bytes=99 * MIB, written_bytes_s=1e9)
    own = credit.credit_of(CREDIT_BYTES, shared, streams=streams, others_bytes=others_bytes)
    assert (own > CREDIT_BYTES) == (streams <= 7 and others_bytes < shared)
    if own > CREDIT_BYTES:
        assert max(own * streams, own + others_bytes) <= (0.7 * 48 + 99) * MIB


@pytest.mark.parametrize(
    ("before", "measured", "proven"),
    [(16, 28, 16), (28, 11, 11), (50, 52, 50), (0, 150, 117)],
    ids=["a burst", "a fall", "a steady rate", "a fast start"],
)
def test_a_rate_counts_if_it_lasts_or_no_burst_explains_it(before, measured, proven):
    assert credit.proven_rate(measured, before_bytes_s=before, burst_bytes_s=33) == proven
