"""The budget keeps each of its promises, and breaks one as soon as a rule is changed."""

import asyncio
import inspect
import textwrap

import pytest

from woodpecker.streaming.core import memory as rules
from woodpecker.streaming.core.memory import LightLine, Line, Usage
from woodpecker.streaming.node.memory import MemoryBudget, Reservation
from woodpecker.streaming.node.stalls import CUT_REMEMBERED_S, Stalls
from woodpecker.testing import virtual

# Four responses of STEP fill their part, and so does one of LARGE.
BUDGET, STEP, LARGE = 3_200, 100, 1_000


class Holder(Reservation):
    """A client that asks for memory, and reads only when its test says so."""

    def __init__(self, budget, size=STEP, *, disconnects=True, unseen_bytes=0):
        super().__init__(budget, str, int)
        self.read_bytes = None if unseen_bytes else 0
        client = budget.stalls.client("host") if disconnects else None
        if self.ask(size):
            budget.stalls.watch(
                self.release, self.held_in, lambda: self.read_bytes, unseen_bytes, client
            )


def cut_of(holders):
    return [number for number, one in enumerate(holders) if not one.size_bytes]


async def caches_give_way(budget):
    Holder(budget)
    assert budget.cache_bytes == BUDGET - STEP
    Holder(budget, 10 * LARGE)
    assert 0 < budget.cache_bytes < BUDGET // 10


async def parts_are_bounded_and_served_in_turn(budget):
    clients = [Holder(budget, size) for size in (STEP, STEP, STEP, 50, STEP, STEP, 1)]
    assert [one.is_waiting for one in clients] == [False] * 4 + [True] * 3
    assert not Holder(budget, LARGE).is_waiting
    assert not Reservation(budget, str, int).grow(1)
    clients[4].release()
    clients[4].ask(STEP)
    clients[0].release()
    assert [one.is_waiting for one in clients[4:]] == [False, True, True]


async def nobody_is_cut_in_vain(budget):
    holders = [Holder(budget), Holder(budget, LARGE)]
    holders[0].resize(10 * STEP)
    await asyncio.sleep(60)
    assert not cut_of(holders)
    Holder(budget, LARGE)
    await asyncio.sleep(1)
    assert not cut_of(holders)
    await asyncio.sleep(60)
    assert cut_of(holders) == [1]


async def the_fewest_and_longest_stalled_are_cut(budget):
    holders = [Holder(budget, disconnects=number != 3) for number in range(4)]
    for number in (1, 2, 0, 3):
        await asyncio.sleep(2)
        holders[number].read_bytes += 1
    await asyncio.sleep(2)
    waiters = [Holder(budget), Holder(budget)]
    await asyncio.sleep(60)
    assert cut_of(holders) == [1, 3]
    assert not any(one.is_waiting for one in waiters)


async def a_waiter_counts_between_its_requests(budget):
    holder = Holder(budget, LARGE)
    Holder(budget, LARGE).release()
    await asyncio.sleep(60)
    assert holder.size_bytes
    for _ in range(6):
        Holder(budget, LARGE).release()
        await asyncio.sleep(1)
    assert not holder.size_bytes


async def is_served(budget, seconds, unseen_bytes=0):
    """Let a client connect and show no progress for this long, while another one waits."""
    holder, waiter = Holder(budget, LARGE, unseen_bytes=unseen_bytes), Holder(budget, LARGE)
    await asyncio.sleep(seconds)
    was_kept = bool(holder.size_bytes)
    budget.stalls.unwatch(holder.release)
    holder.release()
    waiter.release()
    return was_kept


async def slow_readers_finish(budget):
    for seconds, unseen_bytes in ((29, 0), (300, 30_000_000)):
        assert [await is_served(budget, seconds, unseen_bytes) for _ in range(5)][::4] == [
            False,
            True,
        ]
        await asyncio.sleep(CUT_REMEMBERED_S)
    assert not await is_served(budget, 3)


async def patience_has_an_end(budget):
    assert [await is_served(budget, 40) for _ in range(8)] == [False] * 8


def a_shortage(budget):
    """Fill the common part, and return a function that makes clients. The light part takes STEP."""
    budget.now_ms = lambda: asyncio.get_running_loop().time() * 1000
    budget.add(budget.responses, BUDGET)
    return lambda: Reservation(budget, str, int, usage=budget.new_usage())


async def hold(client, size, seconds):
    assert client.ask(size)
    await asyncio.sleep(seconds)
    client.release()


async def slow_clients_stay_in_line_until_they_have_rested(budget):
    client = a_shortage(budget)()
    await hold(client, 25, 600)
    for waited_s in (1, 100, 0):
        assert not client.ask(25)
        await asyncio.sleep(waited_s)
        client.release()
    await asyncio.sleep(60)
    for _ in range(20):
        await hold(client, 25, 0.25)
    assert not budget.responses.waiting


async def new_clients_leave_room_and_the_lightest_goes_first(budget):
    new = a_shortage(budget)
    busier, lighter, holder = new(), new(), new()
    await hold(busier, 25, 0.2)
    await hold(lighter, 25, 0.1)
    await hold(holder, 25, 0)
    crowd = [new() for _ in range(4)]
    assert [one.ask(size) for one, size in zip(crowd, (51, 25, 25, 25), strict=True)] == [
        False,
        True,
        True,
        False,
    ]
    assert [one.ask(25) for one in (holder, new())] == [True, False]
    assert not crowd[1].ask(51)
    assert [one.ask(75) for one in (holder, busier, lighter)] == [True, False, False]
    holder.release()
    assert [one.is_waiting for one in (busier, lighter, crowd[1])] == [True, False, True]
    crowd[1].release()
    assert not crowd[1].ask(51)
    assert len(budget.light.waiting) == 3


# For each promise: where a rule is, a piece of its source, and a wrong replacement.
MUTANTS = {
    caches_give_way: [
        (rules, "cache_bytes", " - used_bytes", ""),
        (rules, "cache_bytes", "LEAST_CACHE_SHARE", "0"),
    ],
    parts_are_bounded_and_served_in_turn: [
        (Line, "admits", "not self.waiting and ", ""),
        (Line, "_fits", "self.held_bytes + ", ""),
        (Line, "_fits", "min(size_bytes, self.step_bytes)", "size_bytes"),
        (Line, "join", "insort(", "list.append("),
        (Line, "grant", "self.held_bytes += size_bytes", "pass"),
        (MemoryBudget, "cost_of", "self._large", "self.responses"),
    ],
    nobody_is_cut_in_vain: [
        (Line, "end_round", " if wanted_bytes else 0", ""),
        (Reservation, "held_in", "line is self._line and ", ""),
        (Stalls, "_check", "any(map(watch.held_in, lacking))", "True"),
    ],
    the_fewest_and_longest_stalled_are_cut: [
        (rules, "to_reclaim", "<= 0", "< 0"),
        (rules, "to_reclaim", "-stalls[key].still_ms", "0"),
        (rules, "to_reclaim", "stalls[key].disconnects", "0"),
    ],
    a_waiter_counts_between_its_requests: [
        (Line, "end_round", "[self._missed_bytes]", "[0]"),
        (Line, "end_round", "self._missed_bytes = 0", "pass"),
    ],
    slow_readers_finish: [
        (rules, "patience_ms", "factor * (", "("),
        (rules, "patience_ms", "factor * unseen_bytes", "unseen_bytes"),
        (Stalls, "client", " if is_recent else 0", ""),
    ],
    slow_clients_stay_in_line_until_they_have_rested: [
        (Usage, "_advance", "self._held_bytes * passed_ms", "0"),
        (Usage, "_advance", " and not self._waits", ""),
        (Usage, "_advance", "MOST_USE", "10**9"),
        (Usage, "add", " / 2", ""),
        (Reservation, "granted", "budget.responses.remove(self._ticket)", "pass"),
    ],
    new_clients_leave_room_and_the_lightest_goes_first: [
        (LightLine, "ticket_for", " // 2", ""),
        (LightLine, "ticket_for", "rank << _TICKET_BITS | ", ""),
        (Usage, "add", " and not self._waits", ""),
    ],
    patience_has_an_end: [(rules, "patience_ms", "LONGEST_STALL_MS", "10**9")],
}


@pytest.mark.parametrize("promise", MUTANTS)
def test_the_budget_keeps_its_promise(promise):
    virtual.run(promise(MemoryBudget(BUDGET)))


@pytest.mark.parametrize(
    ("promise", "mutant"), [(promise, one) for promise, some in MUTANTS.items() for one in some]
)
def test_a_changed_rule_breaks_a_promise(monkeypatch, promise, mutant):
    owner, name, right, wrong = mutant
    rule, made = getattr(owner, name), {}
    source = textwrap.dedent(inspect.getsource(rule))
    assert source.count(right) == 1
    exec(source.replace(right, wrong), rule.__globals__, made)
    monkeypatch.setattr(owner, name, made[name])
    with pytest.raises(AssertionError):
        virtual.run(promise(MemoryBudget(BUDGET)))
