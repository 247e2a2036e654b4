"""Quotas at one node: what its channels write and keep and how many consume them, and what it hears of other nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec import structs

from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access import Quota, Rules, quotas_of
from woodpecker.streaming.core.admission import Pressure
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.kept import left, size_of
from woodpecker.streaming.core.quotas import (
    NOTHING,
    SETTLED_MS,
    YIELD_MS,
    Bucket,
    Use,
    consumers_problem,
    fitting,
    kept_problem,
    rate_problem,
    share,
)
from woodpecker.streaming.core.refusals import Refusal

TELL_MS = 1_000.0
STALE_MS = 15_000.0  # without a coordinator for so long, each node counts alone
CHANNELS_A_TURN = 1_000


class Quotas:
    """See the module. One event loop; cheap where there are none."""

    def __init__(self, authorizer: Authorizer, runtime: Runtime) -> None:
        self._authorizer = authorizer
        self._runtime = runtime
        self._buckets: dict[str, Bucket] = {}  # by the names of the quota, as all that follow
        self._wrote: Counter[str] = Counter()  # since it was told last
        self._waiting: set[str] = set()  # whose writers were put off since then
        self._kept: dict[str, Counter[str]] = {}  # by pchannel
        self._full_ms: dict[str, float] = {}  # since when
        self._consumers: Counter[str] = Counter()  # by channel
        self._others: dict[str, Use] = {}
        self._heard_ms = self._told_ms = runtime.monotonic_ms()
        self._use: list[Use] = []

    # --- producers ---

    def pressure(self, fold: Fold, vcid: int, found: Pressure, *, rate: bool = True) -> Pressure:
        """``found`` with what quotas say against a batch.

        Args:
            rate: False for a batch that has already waited for ``throttle_ms``.
        """
        rules, channel = self._authorizer.rules, fold.vchannels.get(vcid)
        if rules is None or not rules.quotas or channel is None:
            return found
        now_ms = self._runtime.monotonic_ms()
        for names, quota in quotas_of(rules, channel.name):
            refusal = self._kept_problem(names, quota, now_ms)
            if refusal is None and rate:
                refusal = self._rate_problem(names, quota, now_ms)
            if refusal is not None:
                return structs.replace(found, refusal=refusal)
        return found

    def throttle_ms(self, fold: Fold, vcid: int) -> int:
        """How long a producer that cannot be refused for the moment must wait before it writes."""
        rules, channel = self._authorizer.rules, fold.vchannels.get(vcid)
        if rules is None or channel is None:
            return 0
        now_ms, wait_ms = self._runtime.monotonic_ms(), 0
        for names, quota in quotas_of(rules, channel.name):
            if refusal := self._rate_problem(names, quota, now_ms):
                wait_ms = max(wait_ms, refusal.after_ms + YIELD_MS)
            if self._kept_problem(names, quota, now_ms):
                # After this wait the batch is either taken or refused for good.
                wait_ms = max(wait_ms, int(self._full_ms[names] + SETTLED_MS - now_ms) + 2)
        return wait_ms

    def _rate_problem(self, names: str, quota: Quota, now_ms: float) -> Refusal | None:
        bucket, others = self._buckets.get(names, Bucket()), self._others.get(names, NOTHING)
        refusal = rate_problem(names, quota, bucket, others, now_ms)
        if refusal is not None:
            self._waiting.add(names)
        return refusal

    def _kept_problem(self, names: str, quota: Quota, now_ms: float) -> Refusal | None:
        if not quota.bytes_kept:
            return None
        kept_bytes = self._kept_here(names) + self._others.get(names, NOTHING).kept_bytes
        if kept_bytes < quota.bytes_kept:
            self._full_ms.pop(names, None)
            return None
        full_for_ms = now_ms - self._full_ms.setdefault(names, now_ms)
        return kept_problem(names, quota, kept_bytes, full_for_ms)

    def wrote(self, pchannel: str, fold: Fold, vcid: int, size_bytes: int) -> None:
        """A batch was taken."""
        rules, channel = self._authorizer.rules, fold.vchannels.get(vcid)
        if rules is None or not rules.quotas or channel is None:
            return
        now_ms = self._runtime.monotonic_ms()
        for names, quota in quotas_of(rules, channel.name):
            if quota.bytes_kept and pchannel in self._kept:
                self._kept[pchannel][names] += size_bytes
            if quota.bytes_s:
                rate = share(quota.bytes_s, self._others.get(names, NOTHING))
                bucket = self._buckets.get(names, Bucket())
                self._buckets[names] = bucket.with_written(size_bytes, rate, now_ms)
                self._wrote[names] += size_bytes
        for names in [names for names in self._buckets if names not in rules.quotas]:
            del self._buckets[names]

    # --- what is kept ---

    def _kept_here(self, names: str) -> int:
        return sum(kept[names] for kept in self._kept.values())

    async def weigh(self, pchannel: str, fold: Fold, earliest: int, clock_us: int) -> None:
        """Count what the channels of a pchannel keep now; call it each second."""
        rules = self._authorizer.rules
        found: Counter[str] = Counter()
        if rules is not None and any(quota.bytes_kept for quota in rules.quotas.values()):
            for number, (vcid, marks) in enumerate(list(fold.kept.items()), 1):
                channel = fold.vchannels.get(vcid)
                if channel is None:
                    continue
                age_s = channel.retention_age_s
                since = -1 if age_s is None else clock_us - age_s * 1_000_000
                size_bytes = size_of(left(marks, earliest, since))
                for names, quota in quotas_of(rules, channel.name):
                    found[names] += size_bytes if quota.bytes_kept else 0
                if number % CHANNELS_A_TURN == 0:
                    await self._runtime.sleep_ms(0)
        self._kept[pchannel] = found

    def forget(self, pchannel: str) -> None:
        """It is served here no longer."""
        self._kept.pop(pchannel, None)

    # --- consumers ---

    def consumer_problem(self, fold: Fold, vcid: int) -> Refusal | None:
        """Why no more may consume that channel; None: one may."""
        rules, channel = self._authorizer.rules, fold.vchannels.get(vcid)
        if rules is None or not rules.quotas or channel is None:
            return None
        return consumers_problem(rules, channel.name, self._consumers, self._others)

    def joined(self, fold: Fold, vcid: int) -> str:
        """One consumes that channel from now on. Returns: what to give to ``left``."""
        channel = fold.vchannels.get(vcid)
        name = "" if channel is None else channel.name
        self._consumers[name] += 1
        return name

    def left(self, name: str) -> None:
        """One does so no longer."""
        self._consumers[name] -= 1
        if not self._consumers[name]:
            del self._consumers[name]

    # --- what nodes tell one another, through the coordinator ---

    @property
    def use(self) -> Sequence[Use]:
        """What this node makes of each quota; counted anew once a second."""
        now_ms = self._runtime.monotonic_ms()
        if now_ms - self._heard_ms > STALE_MS:
            self._others.clear()
        if now_ms - self._told_ms < TELL_MS:
            return self._use
        rules, seconds = self._authorizer.rules or Rules(), (now_ms - self._told_ms) / 1000
        for names, quota in rules.quotas.items():
            self._kept_problem(names, quota, now_ms)  # notes since when
        found = [self._use_of(rules, names, seconds) for names in rules.quotas]
        self._use = [use for use in found if use != Use(names=use.names)]
        self._told_ms = now_ms
        self._wrote.clear()
        self._waiting.clear()
        return self._use

    def _use_of(self, rules: Rules, names: str, seconds: float) -> Use:
        waits, wrote = names in self._waiting, self._wrote[names]
        return Use(
            names=names,
            writers=int(waits or wrote > 0),
            waiting=int(waits),
            bytes_s=0 if waits else int(wrote / seconds),
            consumers=fitting(rules, names, self._consumers),
            kept_bytes=self._kept_here(names),
        )

    def hear(self, others: Sequence[Use]) -> None:
        """What the other nodes make of them together."""
        self._others = {use.names: use for use in others}
        self._heard_ms = self._runtime.monotonic_ms()
