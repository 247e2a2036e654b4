"""Limits that the channels of a prefix share, over all members of a cluster. Pure.

Each member judges by itself. Once a second it tells the coordinator what it makes of each quota, and hears what the others do
(``Use``). So a limit may be passed by what they do in about two seconds, and no more.

A rate is divided: members that want more than they get have equal parts of what the others leave.
``shares.py`` divides a member's part among its clients.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields, replace

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import counted
from woodpecker.streaming.core.access.grants import Quota, Rules, quotas_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal

QUOTA = "quota"  # ``Refusal.reason``: the caller is told of ``Overloaded``
CHECK_QUOTA = "check-quota"  # the kind of ``AppendControl`` that asks whether writing is allowed
SETTLED_MS = 4_000.0  # what moves from one member to another may count twice for so long
# Reading is divided into turns of this length, because what delays the other channels of a member
# is the size of a single response.
TURN_MS = 10
# Readers may save up this much of their rate, so that a distant client reaches it too.
READ_BURST_MS = 100
BUSY_SHARE = 0.75  # a member that reads this much of its share would probably read more

Named = tuple[str, str]
"""The name of a channel, and the topic of which it is a partition or ""."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Use:
    """What members make of the quota of ``names``.

    Attributes:
        writers: how many of them write. waiting: how many of these would write more.
        bytes_s: written by those that do not wait.
        consumers: that are open. kept_bytes: that their channels keep.
        readers, readers_waiting, read_bytes_s: the same as the first three, for reading.
    """

    names: str
    writers: int = 0
    waiting: int = 0
    bytes_s: int = 0
    consumers: int = 0
    kept_bytes: int = 0
    readers: int = 0
    readers_waiting: int = 0
    read_bytes_s: int = 0


NOTHING = Use(names="")
_COUNTS = tuple(one.name for one in fields(Use))[1:]


def together(told: Iterable[Sequence[Use]]) -> list[Use]:
    """What several members make of each quota."""
    found: dict[str, Use] = {}
    for use in (use for uses in told for use in uses):
        before = found.get(use.names, Use(names=use.names))
        sums = {name: getattr(before, name) + getattr(use, name) for name in _COUNTS}
        found[use.names] = replace(before, **sums)
    return list(found.values())


def share(bytes_s: int, others: Use) -> int:
    """How fast a member may write under a quota of so much, beside ``others``."""
    return _share(bytes_s, others.writers, others.waiting, others.bytes_s)


def read_share(bytes_s: int, others: Use) -> int:
    """Return how fast a member may serve readers under a quota of so much."""
    return _share(bytes_s, others.readers, others.readers_waiting, others.read_bytes_s)


def _share(bytes_s: int, active: int, waiting: int, used_bytes_s: int) -> int:
    left = (bytes_s - used_bytes_s) // (1 + waiting)
    return max(left, bytes_s // (1 + active), 1)


def read_use(names: str, bytes_s: float, share_bytes_s: int, *, is_in_debt: bool) -> Use:
    """Return what a member tells the others after it has served readers at this rate."""
    if is_in_debt or bytes_s >= BUSY_SHARE * share_bytes_s:
        return Use(names=names, readers=1, readers_waiting=1)
    return Use(names=names, readers=int(bytes_s > 0), read_bytes_s=max(0, int(bytes_s)))


class Bucket(Struct, frozen=True, kw_only=True):
    """Bytes that were written and not yet worked off at the rate of a quota: up to a second's worth are allowed."""

    owed_bytes: float = 0.0
    at_ms: float = 0.0

    def left(self, rate: int, now_ms: float) -> float:
        """Bytes owed by now."""
        return max(0.0, self.owed_bytes - rate * (now_ms - self.at_ms) / 1000)

    def wait_ms(self, rate: int, now_ms: float) -> int:
        """How long nothing may be written; 0: a batch may be, however large."""
        over = self.left(rate, now_ms) - rate
        return 0 if over <= 0 else int(over * 1000 / rate) + 1

    def with_written(self, size_bytes: int, rate: int, now_ms: float) -> Bucket:
        """After that."""
        return Bucket(owed_bytes=self.left(rate, now_ms) + size_bytes, at_ms=now_ms)


NO_DEBT = Bucket()


def spare_bytes(quota: Quota, bucket: Bucket, others: Use, kept_bytes: int, now_ms: float) -> float:
    """Return how much a member that keeps ``kept_bytes`` may write before a quota can stop it."""
    rate = share(quota.bytes_s, others)
    return min(
        rate - bucket.left(rate, now_ms) if quota.bytes_s else math.inf,
        quota.bytes_kept - kept_bytes - others.kept_bytes if quota.bytes_kept else math.inf,
    )


def read_room(bucket: Bucket, rate: int, now_ms: float) -> int:
    """Return the size of the next turn of reading, or 0 while earlier ones are not paid."""
    saved_bytes = rate * READ_BURST_MS / 1000 - bucket.left(rate, now_ms)
    return 0 if saved_bytes < 0 else int(saved_bytes + rate * TURN_MS / 1000) + 1


def read_wait_ms(bucket: Bucket, rate: int, now_ms: float) -> int:
    """Return the time until ``read_room`` is above 0."""
    over_bytes = bucket.left(rate, now_ms) - rate * READ_BURST_MS / 1000
    return 0 if over_bytes <= 0 else int(over_bytes * 1000 / rate) + 1


def rate_problem(
    names: str, quota: Quota, bucket: Bucket, others: Use, now_ms: float
) -> Refusal | None:
    """Why nothing may be written now."""
    wait_ms = bucket.wait_ms(share(quota.bytes_s, others), now_ms) if quota.bytes_s else 0
    if not wait_ms:
        return None
    text = f"the quota of {names!r} is {quota.bytes_s} bytes a second"
    return Refusal(kind=ErrorCode.LATER, message=text, after_ms=wait_ms)


def kept_problem(names: str, quota: Quota, kept_bytes: int, full_for_ms: float) -> Refusal | None:
    """Why nothing more may be written, if all members together keep so much, for so long.

    At first it is only put off: a channel that moves may have counted twice.
    """
    if not quota.bytes_kept or kept_bytes < quota.bytes_kept:
        return None
    text = f"the quota of {names!r} is {quota.bytes_kept} bytes kept: trim or delete channels, or shorten their retention"
    if full_for_ms < SETTLED_MS:
        return Refusal(kind=ErrorCode.LATER, message=text, after_ms=1_000)
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=QUOTA)


def consumers_problem(
    rules: Rules, channel: Named, open_by_channel: Mapping[Named, int], others: Mapping[str, Use]
) -> Refusal | None:
    """Why no more may consume the channel."""
    for names, quota in quotas_of(rules, *channel):
        if not quota.consumers:
            continue
        here = fitting(rules, names, open_by_channel)
        if here + others.get(names, NOTHING).consumers >= quota.consumers:
            return _over(
                names,
                f"{counted(quota.consumers, 'consumer')}, and a native consumer counts once for each partition: "
                "end some, read fewer partitions, or raise it",
            )
    return None


def channels_problem(names: str, most: int) -> Refusal:
    """There would be more than so many."""
    return _over(
        names, f"{counted(most, 'channel')}, and each partition counts: delete some, or raise it"
    )


def mode_problem(rules: Rules, name: str, mode: str) -> Refusal | None:
    """Say why a new channel may not ask for this mode."""
    for names, quota in quotas_of(rules, name) if mode else ():
        if quota.modes is not None and mode not in quota.modes:
            allowed = f"only mode {' or '.join(quota.modes)}" if quota.modes else "no mode"
            text = (
                f"the quota of {names!r} lets a channel choose {allowed}: leave the mode out, or "
                "have it added to the --modes of that quota"
            )
            return Refusal(kind=ErrorCode.INVALID, message=text, reason=QUOTA)
    return None


def fitting(rules: Rules, names: str, counts: Mapping[Named, int]) -> int:
    """The sum of the counts of channels that the quota of ``names`` is about."""
    return sum(
        count
        for channel, count in counts.items()
        if any(found == names for found, _ in quotas_of(rules, *channel))
    )


def _over(names: str, text: str) -> Refusal:
    return Refusal(
        kind=ErrorCode.INVALID,
        message=f"the quota of {names!r} is {text}",
        reason=QUOTA,
    )


def limited(rules: Rules, name: str) -> Iterable[tuple[str, int]]:
    """Quotas that bound how many channels there are beside ``name``."""
    return [(names, quota.channels) for names, quota in quotas_of(rules, name) if quota.channels]
