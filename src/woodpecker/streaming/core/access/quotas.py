"""Quotas: limits that all channels with a common prefix share, across the members of a cluster.

Each member enforces a quota by itself, so that no write waits for the coordinator. Once a second it
reports its ``QuotaUsage`` to the coordinator, and learns that of the other members. A limit can
therefore be exceeded by at most what the others use in about two seconds.

A rate is divided among the members by max-min fairness: those that want more than they get split
equally what the rest leave. Each member enforces its share with a leaky bucket, and ``shares.py``
divides that share among the member's clients.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields, replace

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import counted
from woodpecker.streaming.core.access.grants import Quota, Rules, quotas_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal

QUOTA = "quota"  # the ``Refusal.reason`` that clients raise as ``Overloaded``
CHECK_QUOTA = "check-quota"  # the kind of ``AppendControl`` that asks whether writing is allowed
SETTLED_MS = 4_000.0  # a channel that moves to another member may be counted twice for this long
# Reading is divided into turns of this length, because what delays the other channels of a member
# is the size of a single response.
TURN_MS = 10
# Readers may save up this much of their rate, so that a distant client reaches it too.
READ_BURST_MS = 100
BUSY_SHARE = 0.75  # a member that reads this much of its share would probably read more

Named = tuple[str, str]
"""The name of a channel, and the topic of which it is a partition or ""."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaUsage:
    """How much of one quota some members use.

    Attributes:
        names: the pattern of channel names that identifies the quota.
        writers: the number of members that write.
        waiting: the number of writers that would write more if they could.
        bytes_s: the write rate of the writers that do not wait.
        consumers: the number of open consumers.
        kept_bytes: the bytes that the members' channels retain.
        readers, readers_waiting, read_bytes_s: the same as the three fields for writing.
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


NOTHING = QuotaUsage(names="")
_COUNTS = tuple(usage_field.name for usage_field in fields(QuotaUsage))[1:]


def together(reports: Iterable[Sequence[QuotaUsage]]) -> list[QuotaUsage]:
    """Add up the reports of several members, quota by quota."""
    found: dict[str, QuotaUsage] = {}
    for use in (use for uses in reports for use in uses):
        before = found.get(use.names, QuotaUsage(names=use.names))
        sums = {name: getattr(before, name) + getattr(use, name) for name in _COUNTS}
        found[use.names] = replace(before, **sums)
    return list(found.values())


def share(bytes_s: int, others: QuotaUsage) -> int:
    """Return one member's share of the write quota ``bytes_s``, given the other members' usage."""
    return _share(bytes_s, others.writers, others.waiting, others.bytes_s)


def read_share(bytes_s: int, others: QuotaUsage) -> int:
    """Return one member's share of the read quota ``bytes_s``, given the others' usage."""
    return _share(bytes_s, others.readers, others.readers_waiting, others.read_bytes_s)


def _share(bytes_s: int, active: int, waiting: int, used_bytes_s: int) -> int:
    left = (bytes_s - used_bytes_s) // (1 + waiting)
    return max(left, bytes_s // (1 + active), 1)


def read_use(names: str, bytes_s: float, share_bytes_s: int, *, is_in_debt: bool) -> QuotaUsage:
    """Return the usage that a member reports after it has served readers at this rate."""
    if is_in_debt or bytes_s >= BUSY_SHARE * share_bytes_s:
        return QuotaUsage(names=names, readers=1, readers_waiting=1)
    return QuotaUsage(names=names, readers=int(bytes_s > 0), read_bytes_s=max(0, int(bytes_s)))


class Bucket(Struct, frozen=True, kw_only=True):
    """A leaky bucket: writes fill it, and it drains at the quota's rate.

    It may hold a second's worth of bytes. A batch is charged after it is admitted, so even one that
    is larger than the bucket can be written.
    """

    owed_bytes: float = 0.0
    at_ms: float = 0.0

    def left(self, rate: int, now_ms: float) -> float:
        """Return the bytes that have not drained by ``now_ms``."""
        return max(0.0, self.owed_bytes - rate * (now_ms - self.at_ms) / 1000)

    def wait_ms(self, rate: int, now_ms: float) -> int:
        """Return the time until a batch of any size may be written, or 0 if it may now."""
        over = self.left(rate, now_ms) - rate
        return 0 if over <= 0 else int(over * 1000 / rate) + 1

    def with_written(self, size_bytes: int, rate: int, now_ms: float) -> Bucket:
        """Return the bucket with these bytes charged."""
        return Bucket(owed_bytes=self.left(rate, now_ms) + size_bytes, at_ms=now_ms)


NO_DEBT = Bucket()


def spare_bytes(
    quota: Quota, bucket: Bucket, others: QuotaUsage, kept_bytes: int, now_ms: float
) -> float:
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
    names: str, quota: Quota, bucket: Bucket, others: QuotaUsage, now_ms: float
) -> Refusal | None:
    """Return a refusal if this member has used up its share of the write rate."""
    wait_ms = bucket.wait_ms(share(quota.bytes_s, others), now_ms) if quota.bytes_s else 0
    if not wait_ms:
        return None
    text = f"the quota of {names!r} is {quota.bytes_s} bytes a second"
    return Refusal(kind=ErrorCode.LATER, message=text, after_ms=wait_ms)


def kept_problem(names: str, quota: Quota, kept_bytes: int, full_for_ms: float) -> Refusal | None:
    """Return a refusal if the cluster retains as many bytes as the quota allows, or more.

    At first the refusal only asks for a retry, because a channel that moves between members may be
    counted twice. It is final once ``full_for_ms`` has reached ``SETTLED_MS``.
    """
    if not quota.bytes_kept or kept_bytes < quota.bytes_kept:
        return None
    text = f"the quota of {names!r} is {quota.bytes_kept} bytes kept: trim or delete channels, or shorten their retention"
    if full_for_ms < SETTLED_MS:
        return Refusal(kind=ErrorCode.LATER, message=text, after_ms=1_000)
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=QUOTA)


def consumers_problem(
    rules: Rules,
    channel: Named,
    open_by_channel: Mapping[Named, int],
    others: Mapping[str, QuotaUsage],
) -> Refusal | None:
    """Return a refusal if one more consumer of the channel would exceed a quota."""
    for names, quota in quotas_of(rules, *channel):
        if not quota.consumers:
            continue
        here = fitting(rules, names, open_by_channel)
        if here + others.get(names, NOTHING).consumers >= quota.consumers:
            return _exceeded(
                names,
                f"{counted(quota.consumers, 'consumer')}, and a native consumer counts once for each partition: "
                "end some, read fewer partitions, or raise it",
            )
    return None


def channels_problem(names: str, most: int) -> Refusal:
    """Return the refusal for a channel that would exceed the quota of ``most`` channels."""
    return _exceeded(
        names, f"{counted(most, 'channel')}, and each partition counts: delete some, or raise it"
    )


def mode_problem(rules: Rules, name: str, mode: str) -> Refusal | None:
    """Return a refusal if a quota forbids a new channel to ask for this mode."""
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
    """Add up the counts of the channels that fall under the quota of ``names``."""
    return sum(
        count
        for channel, count in counts.items()
        if any(found == names for found, _ in quotas_of(rules, *channel))
    )


def _exceeded(names: str, text: str) -> Refusal:
    return Refusal(
        kind=ErrorCode.INVALID,
        message=f"the quota of {names!r} is {text}",
        reason=QUOTA,
    )


def limited(rules: Rules, name: str) -> Iterable[tuple[str, int]]:
    """Return the pattern and the limit of each quota of channels that ``name`` falls under."""
    return [(names, quota.channels) for names, quota in quotas_of(rules, name) if quota.channels]
