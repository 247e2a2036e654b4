"""Measures what a node's requests cost, and spaces its logs' blocks by ``core/cluster/bill.py``."""

import logging
from collections import Counter, deque
from collections.abc import Callable, Mapping
from functools import partial
from weakref import WeakKeyDictionary

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.log.rules.costs import MONTH_S, RequestPrices
from woodpecker.log.write.pacer import Pacer
from woodpecker.log.write.writer import pacer_of
from woodpecker.streaming.core.cluster.bill import (
    Bill,
    Pacing,
    median_of_known,
    share,
    spacing_ms,
    usual_put_ms,
)
from woodpecker.streaming.core.cluster.put_budget import Spacing, cost_of
from woodpecker.streaming.node.owner import PchannelOwner
from woodpecker.streaming.settings import StreamSettings

SAMPLE_MS = 1_000.0
SAMPLES = 10  # The window is as long as the time between two heartbeats in a bucket.
BLOCK_DOLLARS = RequestPrices().puts / 1e6

Spent = Callable[[], float]
"""Returns the dollars that all requests of this process have cost since it started."""

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Sample:
    """The totals since the node started, and the time of each log's last PUT, if that is new."""

    at_ms: float
    dollars: float
    blocks: Counter[str]
    puts_ms: list[float]


class Billing:
    """Applies ``linger_ms`` and ``max_cost_per_month`` to the logs that one node leads.

    Without those options, it applies the coordinator's budget of PUTs. Use it on one event loop.

    Args:
        spent: None if requests to the store are free.

    Attributes:
        pacing: the options that it applies.
        own: this node's bill, or None if requests are free.
        others: the bill of all other nodes, as the coordinator last reported it.
    """

    def __init__(
        self,
        runtime: Runtime,
        settings: StreamSettings,
        owners: Mapping[str, PchannelOwner],
        spent: Spent | None,
    ) -> None:
        self._runtime = runtime
        self._linger_ms = settings.linger_ms
        self._limit = settings.max_cost_per_month or 0
        self._has_budget = settings.put_budget and not (self._linger_ms or self._limit)
        self._intervals: dict[str, int] = {}  # by pchannel
        self._owners = owners
        self._spent = spent
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES + 1)
        self._blocks: Counter[str] = Counter()
        self._counted: WeakKeyDictionary[Pacer, int] = WeakKeyDictionary()
        self._costs: dict[str, float] = {}  # of blocks, by pchannel
        self._has_warned = False
        self._scope = Scope(runtime)
        self.pacing = Pacing(linger_ms=self._linger_ms, max_cost_per_month=self._limit)
        self.own = None if spent is None else Bill(limit=self._limit)
        self.others: Bill | None = None

    def start(self) -> None:
        """Start measuring, if requests cost money. Calling it again does nothing."""
        if self._spent is not None and not self._scope:
            self._scope.loop(partial(self._run, self._spent), "measure the bill")

    async def stop(self) -> None:
        """Stop measuring."""
        await self._scope.close()

    def hear(self, others: Bill | None, spacing: Spacing | None) -> None:
        """Note the coordinator's news, which takes effect with the next measurement."""
        self.others = others
        if spacing is not None and self._has_budget:
            self._intervals = {
                interval.pchannel: interval.interval_ms for interval in spacing.intervals
            }

    def apply(self) -> None:
        """Set the spacing of every log. One that is opening or closing gets none."""
        if self.own is None and not self._linger_ms:
            return
        for name, owner in self._owners.items():
            if owner.leader is not None:
                pacer = pacer_of(owner.leader.writer)
                # Its channels have asked for low latency, and its blocks cost no requests.
                is_exempt = bool(owner.pin) and not pacer.writes_objects
                is_spaced = owner.serving is not None and not is_exempt
                pacer.space(self._spacing_ms(name, pacer) if is_spaced else 0)

    def _spacing_ms(self, name: str, pacer: Pacer) -> float:
        if self._has_budget:
            return self._intervals.get(name, 0) if pacer.writes_objects else 0
        if not self._limit or self.own is None:
            return spacing_ms(self._linger_ms, None)
        if not pacer.writes_objects:
            if not self._has_warned:
                _log.warning(
                    "max_cost_per_month does not slow %s, as it is not in mode object", name
                )
            self._has_warned = True
            return spacing_ms(self._linger_ms, None)
        others = self.others or Bill()
        rivals = [*others.blocks, *(cost for log, cost in self._costs.items() if log != name)]
        dollars = share(self._limit, self.own.other + others.other, rivals)
        return spacing_ms(self._linger_ms, dollars)

    async def _run(self, spent: Spent) -> None:
        self._sample(spent())
        while True:
            await self._runtime.sleep_ms(SAMPLE_MS)
            self._sample(spent())
            self._measure(self._samples[0], self._samples[-1])
            self.apply()

    def _sample(self, dollars: float) -> None:
        puts_ms = []
        for name, owner in self._owners.items():
            if owner.leader is not None:
                pacer = pacer_of(owner.leader.writer)
                if pacer.writes_objects:
                    self._blocks[name] += pacer.blocks - self._counted.get(pacer, 0)
                self._counted[pacer] = pacer.blocks
                if pacer.last_put_ms:
                    puts_ms.append(pacer.last_put_ms)
                    pacer.last_put_ms = 0.0
        now_ms, blocks = self._runtime.monotonic_ms(), self._blocks.copy()
        self._samples.append(_Sample(at_ms=now_ms, dollars=dollars, blocks=blocks, puts_ms=puts_ms))

    def _measure(self, first: _Sample, last: _Sample) -> None:
        per_month = MONTH_S * 1000 / (last.at_ms - first.at_ms)
        blocks = last.blocks - first.blocks
        self._costs = {name: count * BLOCK_DOLLARS * per_month for name, count in blocks.items()}
        other = (last.dollars - first.dollars) * per_month - sum(self._costs.values())
        pacers = {
            name: pacer_of(owner.serving.writer)
            for name, owner in self._owners.items()
            if owner.serving is not None and name in self._costs
        }
        cycle_ms = median_of_known(pacer.cycle_ms for pacer in pacers.values())
        spaced = [self._intervals[name] for name in pacers if name in self._intervals]
        self.own = Bill(
            blocks=list(self._costs.values()),
            other=max(0.0, other),
            limit=self._limit,
            pchannels=list(self._costs),
            cycle_ms=cycle_ms,
            interval_ms=max(spaced, default=0),
            saved=sum(
                cost_of(cycle_ms) - cost_of(interval_ms)
                for interval_ms in spaced
                if 0 < cycle_ms < interval_ms
            ),
            put_ms=usual_put_ms([ms for sample in self._samples for ms in sample.puts_ms]),
        )
