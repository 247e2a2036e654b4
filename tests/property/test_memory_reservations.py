"""Whatever clients do with their reservations, memory is bounded and everybody is served."""

import asyncio
from functools import partial

from hypothesis import given
from hypothesis import strategies as st

from woodpecker.streaming.core.memory import LARGE_COPIES, STALL_MS
from woodpecker.streaming.node.memory import MemoryBudget, Reservation
from woodpecker.testing.virtual import on_virtual_time

BUDGET, CLIENTS, LARGEST = 320, 8, 500
SIZES = st.sampled_from([1, 9, 10, 10, 11, LARGEST])
STEPS = st.tuples(
    st.integers(0, CLIENTS - 1), st.sampled_from(["ask", "ask", "grow", "end"]), SIZES
)


@on_virtual_time
async def play(steps, sizes):
    budget, served = MemoryBudget(BUDGET), set()

    def stall(number):
        served.add(number)
        budget.stalls.watch(partial(come_again, number), clients[number].held_in)

    def come_again(number):
        clients[number].release()
        if len(served) < CLIENTS and clients[number].ask(sizes[number]):
            stall(number)

    def on_turn(number):
        if is_stalling:
            stall(number)

    is_stalling = False
    clients = [
        Reservation(
            budget, str, partial(on_turn, number), usage=budget.new_usage() if number % 2 else None
        )
        for number in range(CLIENTS)
    ]
    for number, action, size in steps:
        if action == "end":
            clients[number].release()
        elif not clients[number].is_waiting:
            getattr(clients[number], action)(size)
        held = {part.purpose: part.held_bytes for part in budget.report().parts}
        assert held["responses"] <= BUDGET // 8
        assert held["light_responses"] < BUDGET // 32 + budget.responses.step_bytes
        assert held["large_responses"] < BUDGET // 8 + LARGE_COPIES * LARGEST
        assert sum(held.values()) >= sum(one.size_bytes for one in clients if not one.is_waiting)
    # From now on, clients give back only what they must, and then ask again at once.
    is_stalling = True
    for number, client in enumerate(clients):
        if client.ask(sizes[number]):
            stall(number)
    await asyncio.sleep(CLIENTS * 2 * STALL_MS / 1000)
    assert len(served) == CLIENTS
    for client in clients:
        client.release()
    assert budget.cache_bytes == BUDGET


@given(st.lists(STEPS, max_size=40), st.lists(SIZES, min_size=CLIENTS, max_size=CLIENTS))
def test_nobody_starves_even_if_all_others_stall(steps, sizes):
    play(steps, sizes)


@on_virtual_time
async def test_a_client_that_returns_keeps_its_place_in_line():
    budget = MemoryBudget(BUDGET)
    holder, first, second = (Reservation(budget, str, int) for _ in range(3))
    assert [one.ask(LARGEST) for one in (holder, first, second)] == [True, False, False]
    first.release()
    assert not first.ask(LARGEST)
    holder.release()
    assert (first.is_waiting, second.is_waiting) == (False, True)
