"""What quotas say."""

import pytest

from woodpecker.streaming.core.access.grants import FEW_QUOTAS, Quota, Rules, quotas_of
from woodpecker.streaming.core.access.quotas import (
    NOTHING,
    QUOTA,
    SETTLED_MS,
    Bucket,
    QuotaUsage,
    consumers_problem,
    kept_problem,
    rate_problem,
    share,
    together,
)
from woodpecker.streaming.core.refusals import ErrorCode

RULES = Rules(quotas={"a.*": Quota(consumers=2), "b.*": Quota(channels=1)})


@pytest.mark.parametrize("others", [0, FEW_QUOTAS])
def test_a_channel_has_the_same_quotas_among_few_and_among_many(others: int) -> None:
    patterns = ["*", "d*", "db", "db:1", "db:1*", "db:10", "dbx*", *map(str, range(others))]
    rules = Rules(quotas=dict.fromkeys(patterns, Quota(channels=1)))
    assert list(dict(quotas_of(rules, "db:1", "db"))) == ["*", "d*", "db", "db:1", "db:1*"]
    assert list(dict(quotas_of(rules, "db:1"))) == ["*", "d*", "db:1", "db:1*"]


def test_a_second_is_lent_and_then_worked_off() -> None:
    bucket = Bucket().with_written(90, 100, now_ms=0).with_written(110, 100, now_ms=0)
    assert bucket.wait_ms(100, now_ms=0) == 1001
    assert bucket.wait_ms(100, now_ms=900) == 101
    assert bucket.wait_ms(100, now_ms=1001) == 0
    assert Bucket(at_ms=10**9).wait_ms(100, now_ms=10**9) == 0


@pytest.mark.parametrize(
    ("quota", "owed", "others", "wait_ms"),
    [
        (Quota(bytes_s=100), 100, NOTHING, 0),
        (Quota(bytes_s=100), 200, NOTHING, 1001),
        (Quota(bytes_s=100), 100, QuotaUsage(names="a.*", writers=1, waiting=1), 1001),
        (Quota(), 10**9, NOTHING, 0),
    ],
)
def test_a_rate(quota: Quota, owed: int, others: QuotaUsage, wait_ms: int) -> None:
    found = rate_problem("a.*", quota, Bucket(owed_bytes=owed), others, 0)
    assert (0 if found is None else found.after_ms) == wait_ms
    assert found is None or "quota of 'a.*' is 100 bytes a second" in found.message


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        (NOTHING, 900),
        (QuotaUsage(names="", writers=1, bytes_s=300), 600),  # he has all that he wants
        (QuotaUsage(names="", writers=1, bytes_s=800), 450),  # ... and too much
        (QuotaUsage(names="", writers=2, waiting=2), 300),
        (QuotaUsage(names="", writers=2, waiting=1, bytes_s=100), 400),
    ],
)
def test_members_divide_a_rate(others: QuotaUsage, expected: int) -> None:
    assert share(900, others) == expected


@pytest.mark.parametrize(
    "wanted", [(900, 900, 900), (900, 100, 0), (500, 500, 100), (300, 200, 100)]
)
def test_what_members_write_together_is_the_rate(wanted: tuple[int, ...]) -> None:
    """Each hears of the others, again and again: all that is wanted is given, up to 900."""
    uses = [[QuotaUsage(names="q")] for _ in wanted]
    wrote = [0]
    for _ in range(5):
        shares = [
            share(900, (together(u for u in uses if u is not own) or [NOTHING])[0]) for own in uses
        ]
        wrote = [min(pair) for pair in zip(wanted, shares, strict=True)]
        uses = [
            [
                QuotaUsage(
                    names="q", writers=1, waiting=int(want > got), bytes_s=0 if want > got else got
                )
            ]
            for want, got in zip(wanted, wrote, strict=True)
        ]
    assert sum(wrote) == pytest.approx(min(900, sum(wanted)), rel=0.01)


@pytest.mark.parametrize(
    ("kept", "full_for_ms", "kind"),
    [
        (99, SETTLED_MS, None),
        (100, 0, ErrorCode.LATER),  # a channel that moves may have counted twice
        (100, SETTLED_MS, ErrorCode.INVALID),
        (500, SETTLED_MS, ErrorCode.INVALID),
    ],
)
def test_bytes_kept(kept: int, full_for_ms: float, kind: ErrorCode | None) -> None:
    found = kept_problem("a.*", Quota(bytes_kept=100), kept, full_for_ms)
    assert (None if found is None else found.kind) == kind
    assert found is None or "quota of 'a.*' is 100 bytes kept" in found.message
    assert found is None or (found.reason == QUOTA) == (kind is ErrorCode.INVALID)
    assert kept_problem("a.*", Quota(), kept, full_for_ms) is None


def test_consumers_are_counted_together() -> None:
    ax, ay, bx = ("a.x", ""), ("a.y", ""), ("b.x", "")
    assert consumers_problem(RULES, ax, {ax: 1, bx: 5}, {}) is None
    elsewhere = {"a.*": QuotaUsage(names="a.*", consumers=1)}
    for here, others in ({ax: 1, ay: 1}, {}), ({ax: 1}, elsewhere):
        refusal = consumers_problem(RULES, ax, here, others)
        assert refusal is not None
        assert "'a.*' is 2 consumers" in refusal.message
    assert consumers_problem(RULES, bx, {bx: 9}, elsewhere) is None
