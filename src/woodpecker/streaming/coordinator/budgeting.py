"""Tells the nodes how to space their blocks, by the rules of ``core/cluster/put_budget.py``."""

from collections import defaultdict
from collections.abc import Callable, Mapping

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.coordinator.membership import Membership
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.cluster import put_budget
from woodpecker.streaming.core.cluster.bill import Bill
from woodpecker.streaming.core.cluster.fleet import NodeHealth
from woodpecker.streaming.core.cluster.put_budget import GRACE_MS, Interval, Spacing
from woodpecker.streaming.core.records import PchannelRecord
from woodpecker.streaming.settings import DEFAULTS

BUDGET_MS = 1_000.0


class Budgeter:
    """Compares the busy logs with the processes. Use it on one event loop."""

    def __init__(
        self,
        runtime: Runtime,
        membership: Membership,
        pchannels: Pchannels,
        records: Callable[[], Mapping[str, PchannelRecord]],
    ) -> None:
        self._runtime = runtime
        self._membership = membership
        self._pchannels = pchannels
        self._records = records
        self._began_ms = runtime.monotonic_ms()
        self._seen_ms: dict[int, float] = {}  # when each number of processes was last counted

    async def run(self) -> None:
        """Renew the orders until cancelled."""
        while True:
            await self._runtime.sleep_ms(BUDGET_MS)
            processes, bill = self._count_processes(), self._membership.bill()
            if bill is not None and self._pchannels.is_loaded:
                self._membership.spacing = self._spacing(bill, processes)

    def _count_processes(self) -> int:
        now_ms, standings = self._runtime.monotonic_ms(), self._membership.standings()
        self._seen_ms[standings.total() - standings[NodeHealth.GONE]] = now_ms
        return max(count for count, at_ms in self._seen_ms.items() if now_ms - at_ms <= GRACE_MS)

    def _spacing(self, bill: Bill, processes: int) -> Spacing | None:
        found, has_spare_logs = list[Interval](), False
        for pin, costs in self._costs_by_pin(bill).items():
            wanted = self._pchannels.logs_wanted(processes, is_pinned=bool(pin))
            # A single server may run on a store that one member has created.
            allowed = put_budget.budget(
                processes, max(wanted, 0 if pin else DEFAULTS.first_pchannels)
            )
            has_spare_logs |= len(costs) > allowed
            found += put_budget.intervals(costs, allowed, bill.cycle_ms)
        # A new coordinator does not know who has just left, so its predecessor's orders hold.
        if has_spare_logs and self._runtime.monotonic_ms() - self._began_ms < GRACE_MS:
            return None
        return Spacing(intervals=found)

    def _costs_by_pin(self, bill: Bill) -> Mapping[str, Mapping[str, float]]:
        # A log that has just moved is in the bills of two nodes.
        costs = defaultdict[str, float](float)
        for name, cost in zip(bill.pchannels, bill.blocks, strict=True):
            costs[name] += cost
        found = defaultdict[str, dict[str, float]](dict)
        for name, record in self._records().items():
            # An operator has asked for these logs, whatever the size of the cluster.
            if not (record.is_own or is_restored(name)):
                found[record.mode][name] = costs[name]
        return found
