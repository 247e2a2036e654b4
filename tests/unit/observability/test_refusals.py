"""How much an operator is told of those who are not let in."""

from woodpecker.observability.refusals import AGAIN_MS, MOST, MOST_OF_ONE, Seldom
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@on_virtual_time
async def test_what_repeats_is_told_once_a_minute_with_its_number() -> None:
    runtime = VirtualRuntime()
    seldom = Seldom(runtime)
    assert [seldom.add("a", "x") for _ in range(3)] == [1, 0, 0]
    assert seldom.add("a", "y") == 1
    await runtime.sleep_ms(AGAIN_MS)
    assert seldom.add("a", "x") == 3


@on_virtual_time
async def test_who_invents_reasons_gets_few_lines_and_no_memory() -> None:
    runtime = VirtualRuntime()
    seldom = Seldom(runtime)
    told = [seldom.add("a", f"user {number}") for number in range(10 * MOST)]
    assert sum(told) == MOST_OF_ONE
    assert seldom.add("b", "user 1 of b") == 1
    await runtime.sleep_ms(AGAIN_MS)
    assert seldom.add("a", "again") == 1
    for number in range(2 * MOST):
        seldom.add(f"host {number}", number)
    assert max(len(seldom._told), len(seldom._sources)) <= MOST
