"""The rule that holds a block for the clients that were just answered."""

import pytest

from woodpecker.log.rules.block_delay import DELAY_MS, BlockDelay


def after(batches=3, took_ms=60, in_flight=0):
    delay = BlockDelay()
    delay.acknowledged(1_000, batches=batches, took_ms=took_ms, in_flight=in_flight)
    return delay


def test_a_hold_ends_when_as_many_batches_have_arrived_as_were_acknowledged():
    delay = after()
    delay.arrived(2)
    assert delay.until_ms == 1_000 + DELAY_MS
    delay.arrived(1)
    assert delay.until_ms < 1_000


@pytest.mark.parametrize("block", [{"batches": 0}, {"took_ms": 19}, {"in_flight": 1}])
def test_nothing_is_held_without_batches_after_a_fast_put_or_beside_another_block(block):
    assert after(**block).until_ms < 1_000


@pytest.mark.parametrize(("usual_ms", "odd_ms", "holds"), [(5, 150, False), (60, 1, True)])
def test_one_odd_put_changes_nothing_but_many_do(usual_ms, odd_ms, holds):
    delay, seen = after(took_ms=usual_ms), []
    for _ in range(30):
        delay.acknowledged(1_000, batches=1, took_ms=odd_ms, in_flight=0)
        seen.append(delay.until_ms > 1_000)
    assert (seen[0], seen[-1]) == (holds, not holds)
