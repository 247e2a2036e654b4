"""Pauses grow up to their limit, and tries end at their count or their deadline."""

import pytest

from woodpecker.base.runtime.retry import Backoff, with_retries
from woodpecker.errors import NotFound, OutcomeUnknown, Unavailable
from woodpecker.testing.virtual import on_virtual_time


class Clock:
    """A runtime that records its pauses and always draws the shortest one."""

    def __init__(self):
        self.pauses_ms = []
        self.draws = 0

    def monotonic_ms(self):
        return 1_000 + sum(self.pauses_ms)

    def random(self):
        self.draws += 1
        return 0.0

    async def sleep_ms(self, delay_ms):
        self.pauses_ms.append(delay_ms)


def failing_with(*errors):
    left = list(errors)

    async def attempt():
        if left:
            raise left.pop(0)
        return "done"

    return attempt


@on_virtual_time
async def test_pauses_double_up_to_the_limit_and_can_begin_again():
    clock = Clock()
    backoff = Backoff(clock, first_ms=100, limit_ms=300)
    for _ in range(4):
        await backoff.pause()
    backoff.failures = 0
    await backoff.pause()
    assert clock.pauses_ms == [50, 100, 150, 150, 50]
    assert clock.draws == 5
    assert not backoff.is_overdue()


@on_virtual_time
async def test_the_deadline_counts_from_the_start():
    clock = Clock()
    backoff = Backoff(clock, timeout_ms=30)
    while not backoff.is_overdue():
        await backoff.pause()
    assert clock.pauses_ms == [10, 20]
    assert Backoff(clock, timeout_ms=0).is_overdue()


@on_virtual_time
async def test_the_last_try_may_succeed():
    attempt = failing_with(Unavailable("first"), OutcomeUnknown("second"))
    assert await with_retries(Clock(), attempt, Unavailable, OutcomeUnknown, tries=3) == "done"


@pytest.mark.parametrize(("tries", "last"), [(2, Unavailable("last")), (5, NotFound("last"))])
@on_virtual_time
async def test_no_pause_follows_the_last_try_or_another_kind_of_error(tries, last):
    clock = Clock()
    with pytest.raises(type(last), match="last"):
        await with_retries(
            clock, failing_with(Unavailable("first"), last), Unavailable, tries=tries
        )
    assert clock.pauses_ms == [10]
