"""The scheduler keeps iterations short, and divides their time by kind and then by client."""

import asyncio
from collections import Counter

import pytest

from woodpecker.base.runtime.scheduler import (
    BURST_SHARE,
    BURST_US,
    EMPTY_ITERATION_US,
    ITERATION_US,
    LEAD,
    MOST_GRACE_US,
    PATIENCE_S,
    WEIGHTS,
    WRITTEN_BYTES_PER_US,
    Account,
    Kind,
    Scheduler,
)
from woodpecker.base.runtime.work_budget import TURN_WORK, WORK_US, WorkBudget
from woodpecker.testing.virtual import on_virtual_time


@pytest.fixture(autouse=True)
def _no_bursts(monkeypatch):
    """Most tests are about a server that has long used up its allowance for bursts."""
    monkeypatch.setattr("woodpecker.base.runtime.scheduler.BURST_US", 0)


class Busy:
    """Clients that line up again after each turn, until they are stopped."""

    def __init__(self, scheduler):
        self.scheduler, self.used_us, self.is_stopped = scheduler, Counter(), False

    def add(self, name, kind, cost_us):
        account = Account()

        def start():
            self.scheduler.charge(kind, cost_us, account)
            self.used_us[name] += cost_us
            if not self.is_stopped:
                self.scheduler.join(kind, start, account)

        self.scheduler.join(kind, start, account)

    async def run(self, iterations):
        for _ in range(iterations):
            await asyncio.sleep(0)
        self.is_stopped = True
        return self.used_us


@on_virtual_time
async def test_an_idle_server_starts_every_lone_request_at_once():
    scheduler = Scheduler()
    for _ in range(100):
        assert scheduler.has_room
        scheduler.charge(Kind.PRODUCE, 300)
        await asyncio.sleep(0.001)
    assert scheduler.queues[Kind.PRODUCE].work_us == 30_000
    assert not scheduler.queues[Kind.PRODUCE].waits


@on_virtual_time
async def test_a_burst_starts_at_once_but_bursts_get_only_their_share_of_the_time(monkeypatch):
    async def burst(after_s):
        await asyncio.sleep(after_s)
        started_us = 0
        while scheduler.has_room:
            scheduler.charge(Kind.PRODUCE, 100)
            started_us += 100
        return started_us - ITERATION_US

    monkeypatch.undo()
    scheduler = Scheduler()
    assert await burst(0) == BURST_US
    assert await burst(0.01) == pytest.approx(10_000 * BURST_SHARE, abs=100)
    assert await burst(60) == BURST_US


@on_virtual_time
async def test_long_iterations_earn_no_bursts(monkeypatch):
    monkeypatch.undo()
    busy, clock = Busy(Scheduler()), asyncio.get_running_loop()._clock
    for _ in range(1_000):
        busy.add("all", Kind.PRODUCE, 100)
    for _ in range(20):
        clock.now_s += 0.2
        await asyncio.sleep(0)
    assert (await busy.run(0))["all"] <= 20 * ITERATION_US + BURST_US


@on_virtual_time
async def test_an_iteration_starts_only_its_share_of_a_crowd():
    busy = Busy(Scheduler())
    for _ in range(1_000):
        busy.add("all", Kind.PRODUCE, 100)
    assert (await busy.run(10))["all"] == 10 * ITERATION_US


@on_virtual_time
async def test_kinds_get_time_by_weight_however_many_clients_they_have():
    busy = Busy(Scheduler())
    for kind, clients in {Kind.PRODUCE: 500, Kind.FOLLOW: 3, Kind.EMPTY_ANSWER: 500}.items():
        for _ in range(clients):
            busy.add(kind, kind, 100)
    used_us = await busy.run(500)
    for kind in (Kind.FOLLOW, Kind.EMPTY_ANSWER):
        ratio = WEIGHTS[kind] / WEIGHTS[Kind.PRODUCE]
        assert used_us[kind] / used_us[Kind.PRODUCE] == pytest.approx(ratio, rel=0.05)


@on_virtual_time
async def test_clients_of_one_kind_get_equal_time_whatever_their_turns_cost():
    busy = Busy(Scheduler())
    busy.add("heavy", Kind.PRODUCE, 2_000)
    busy.add("light", Kind.PRODUCE, 50)
    used_us = await busy.run(200)
    assert used_us["light"] / used_us["heavy"] == pytest.approx(1, rel=0.1)


@on_virtual_time
async def test_a_light_client_waits_for_no_round_of_the_heavy_ones():
    busy = Busy(scheduler := Scheduler())
    for _ in range(100):
        busy.add("heavy", Kind.PRODUCE, 2_000)
    for _ in range(110):
        await asyncio.sleep(0)
    before_us = busy.used_us["heavy"]
    await scheduler.turn(Kind.PRODUCE, 50, Account())
    assert busy.used_us["heavy"] - before_us <= ITERATION_US + 2_000
    busy.is_stopped = True


@on_virtual_time
async def test_a_light_client_does_not_wait_for_the_first_turns_of_heavy_newcomers():
    scheduler = Scheduler()
    heavy = [
        asyncio.create_task(scheduler.turn(Kind.PRODUCE, 2_000, Account())) for _ in range(100)
    ]
    await asyncio.sleep(0)
    await scheduler.turn(Kind.PRODUCE, 50, Account())
    assert scheduler.queues[Kind.PRODUCE].work_us < 4 * ITERATION_US
    await asyncio.gather(*heavy)


@on_virtual_time
async def test_a_stream_of_new_clients_does_not_starve_an_old_one():
    busy = Busy(scheduler := Scheduler())

    def newcomer():
        scheduler.charge(Kind.PRODUCE, 50)
        if not busy.is_stopped:
            scheduler.join(Kind.PRODUCE, newcomer, Account())

    busy.add("old", Kind.PRODUCE, 1_000)
    for _ in range(9):
        newcomer()
    assert (await busy.run(100))["old"] >= 100 * ITERATION_US / 10 - 2_000


@on_virtual_time
async def test_a_kind_cannot_save_up_time():
    busy = Busy(Scheduler())
    busy.add("early", Kind.GROUP, 100)
    for _ in range(100):
        await asyncio.sleep(0)
    busy.used_us.clear()
    busy.add("late", Kind.METADATA, 100)
    used_us = await busy.run(10)
    assert abs(used_us["early"] - used_us["late"]) <= 200


@on_virtual_time
async def test_overdue_empty_answers_get_the_share_of_producers(monkeypatch):
    busy, loop = Busy(Scheduler()), asyncio.get_running_loop()
    for kind in [Kind.PRODUCE, Kind.EMPTY_ANSWER] * 500:
        busy.add(kind, kind, 100)
    later_s = loop.time() + PATIENCE_S + 1
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: later_s)
        assert busy.scheduler.queues[Kind.EMPTY_ANSWER].longest_wait_s() > PATIENCE_S
        used_us = await busy.run(10)
    assert used_us[Kind.EMPTY_ANSWER] == used_us[Kind.PRODUCE]


@on_virtual_time
async def test_cancelled_and_failing_turns_hold_nobody_up():
    scheduler, errors, loop = Scheduler(), [], asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, told: errors.append(type(told["exception"])))
    gone = asyncio.ensure_future(scheduler.turn(Kind.OTHER, 1_000))
    scheduler.charge(Kind.PRODUCE, ITERATION_US)
    scheduler.join(Kind.OTHER, lambda: 1 / 0)
    await asyncio.sleep(0)
    gone.cancel()
    await scheduler.turn(Kind.OTHER, 7)
    assert errors == [ZeroDivisionError]
    assert scheduler.queues[Kind.OTHER].work_us == 7


@on_virtual_time
async def test_long_computations_take_turns_instead_of_one_step_each_in_every_iteration():
    scheduler, steps = Scheduler(), []

    def computation():
        for _ in range(5):
            steps.append(1)
            yield TURN_WORK

    runs = asyncio.gather(*(WorkBudget(scheduler).run(computation()) for _ in range(50)))
    await asyncio.sleep(0)
    most = 0
    while not runs.done():
        before = len(steps)
        await asyncio.sleep(0)
        most = max(most, len(steps) - before)
    assert len(steps) == 250 and most <= ITERATION_US / (TURN_WORK * WORK_US) + 1


async def read_behind(scheduler, steps, size_bytes, *, every):
    """Be a consumer that lags, and is outside the scheduler for some iterations after each step."""
    for _ in range(steps):
        scheduler.note_lagging_read(size_bytes)
        for _ in range(every):
            await asyncio.sleep(0)
    return steps * size_bytes // WRITTEN_BYTES_PER_US


@pytest.mark.parametrize("producers", [1, 20])
@on_virtual_time
async def test_a_consumer_that_lags_gets_its_lead_although_it_is_never_in_its_queue(producers):
    busy = Busy(Scheduler())
    for _ in range(producers):
        busy.add("flood", Kind.PRODUCE, 10_000)
    await read_behind(busy.scheduler, 1, 0, every=producers)
    busy.used_us.clear()
    read_us = await read_behind(busy.scheduler, 1_000, 256 << 10, every=4)
    assert read_us / (await busy.run(0))["flood"] == pytest.approx(LEAD, rel=0.1)


@on_virtual_time
async def test_a_flood_waits_only_a_few_empty_iterations_for_a_consumer_that_does_not_come_back():
    busy = Busy(Scheduler())
    busy.add("flood", Kind.PRODUCE, 30_000)
    await read_behind(busy.scheduler, 10, 4 << 20, every=1)
    await read_behind(busy.scheduler, 1, 0, every=MOST_GRACE_US // EMPTY_ITERATION_US)
    busy.used_us.clear()
    assert (await busy.run(10))["flood"] == 10 * 30_000
    await asyncio.sleep(1)
    assert busy.scheduler.has_room


@on_virtual_time
async def test_a_slow_consumer_takes_only_its_own_time_from_the_producers_of_a_full_server():
    busy = Busy(Scheduler())
    busy.add("flood", Kind.PRODUCE, 2_000)
    busy.add("others", Kind.COMMIT, 100)
    read_us = await read_behind(busy.scheduler, 200, 256 << 10, every=2)
    used_us, ratio = await busy.run(0), WEIGHTS[Kind.PRODUCE] / WEIGHTS[Kind.COMMIT]
    assert used_us["flood"] + read_us >= used_us.total() * ratio / (ratio + 1)


@pytest.mark.parametrize(("cost_us", "is_beside_flood"), [(10_000, False), (100, True)])
@on_virtual_time
async def test_a_modest_producer_does_not_wait_for_a_consumer_that_lags(cost_us, is_beside_flood):
    busy, account = Busy(scheduler := Scheduler()), Account()
    if is_beside_flood:
        busy.add("flood", Kind.PRODUCE, 30_000)
    for _ in range(10):
        await read_behind(scheduler, 40, 256 << 10, every=2)
        turn = asyncio.ensure_future(scheduler.turn(Kind.PRODUCE, cost_us, account))
        await read_behind(scheduler, 2, 256 << 10, every=2)
        assert turn.done()
    busy.is_stopped = True


@on_virtual_time
async def test_producers_owe_nothing_to_a_consumer_that_begins_to_read():
    scheduler = Scheduler()
    scheduler.charge(Kind.PRODUCE, 1_000_000)
    await asyncio.sleep(60)
    await read_behind(scheduler, 2, 256 << 10, every=1)
    assert scheduler.has_room
