"""However clients come and go, their shares add up to no more than the rate."""

import math

from hypothesis import given
from hypothesis import strategies as st

from woodpecker.streaming.core.access import shares as rules
from woodpecker.streaming.core.access.shares import ADVANCE_MS, LONGEST_WAIT_MS, Shares, Writer

RATE = 10_000
LIGHT = Writer("light")


def write(shares, writer, size_bytes):
    """Write a batch if it need not wait, and return how much was written."""
    if shares.wait_ms(writer, size_bytes, math.inf):
        return 0
    shares.wrote(writer, size_bytes, math.inf)
    return size_bytes


STEPS = st.tuples(
    st.sampled_from([0, 0, 1, 100, 3_000, 11_000]),
    st.builds(Writer, st.integers(0, 5), st.integers(0, 1)),
    st.sampled_from([0, 1, 400, 2_500, 30_000]),
)


@given(st.lists(STEPS, max_size=60))
def test_any_order_of_batches_keeps_the_rate_and_leaves_nothing_behind(steps):
    shares, now_ms, total_bytes = Shares(), 0, 0
    for passed_ms, writer, size_bytes in steps:
        shares.pay(RATE, now_ms := now_ms + passed_ms)
        total_bytes += write(shares, writer, size_bytes)
        assert total_bytes <= RATE * (now_ms + ADVANCE_MS * (1 + math.log(6))) / 1000
    shares.pay(RATE, now_ms + 10**6)
    assert shares.entries == 0


def test_thousands_of_small_clients_keep_the_rate():
    shares, total_bytes = Shares(), 0
    for second in range(10):
        shares.pay(RATE, second * 1000)
        for number in range(2_000):
            while write(shares, Writer(number), 10):
                total_bytes += 10
    assert 8 * RATE <= total_bytes <= 9.5 * RATE


def test_a_small_producer_does_not_take_what_was_paid_for_a_large_one_of_its_client():
    shares, large_bytes = Shares(), 0
    for now_ms in range(0, 10_000, 10):
        shares.pay(RATE, now_ms)
        write(shares, Writer("both", "small"), 100)
        large_bytes += write(shares, Writer("both", "large"), RATE)
    assert large_bytes >= 5 * RATE


def test_clients_that_have_given_up_stop_taking_shares():
    shares = Shares()
    shares.pay(RATE, 0)
    for number in range(100):
        assert shares.wait_ms(Writer(number), 100 * RATE, math.inf) == LONGEST_WAIT_MS
    assert shares.wait_ms(LIGHT, 1_000, math.inf)
    shares.pay(RATE, 2 * LONGEST_WAIT_MS + 1)
    assert shares.entries == 0
    assert write(shares, LIGHT, 1_000)


def test_a_client_never_owes_more_than_all_together():
    shares = Shares()
    shares.pay(RATE, 0)
    shares.wrote(LIGHT, 100 * RATE, RATE)
    shares.pay(RATE, 1_000)
    assert write(shares, LIGHT, 1_000)


def test_the_table_is_bounded(monkeypatch):
    monkeypatch.setattr(rules, "MOST_ENTRIES", 10)
    shares = Shares()
    shares.pay(RATE, 0)
    for number in range(100):
        shares.wait_ms(Writer(number), RATE, math.inf)
        shares.wait_ms(Writer(0, number), RATE, math.inf)
        shares.wrote(Writer(-number), 1, math.inf)
    assert 10 <= shares.entries <= 11
