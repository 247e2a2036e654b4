"""Status and metrics of a member of the streaming service.

These series are labelled by pchannel or member, whose numbers the operator chooses.
``server/named_metrics.py`` has those that name topics.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.streaming.auth.verifier import TokenVerifier
from woodpecker.streaming.coordinator.term import CoordinatorTerm
from woodpecker.streaming.core.access.tokens import TokenVerdict
from woodpecker.streaming.core.cluster.fleet import NodeHealth
from woodpecker.streaming.frames import PchannelStatus
from woodpecker.streaming.member import Member
from woodpecker.streaming.node.memory import MemoryBudget

PREFIX = "woodpecker_stream_"

# The name and help text of each metric of the whole member.
MEMBER = {
    "ready": "1 while it takes part",
    "leader": "1 while this coordinator leads",
    "epoch": "the epoch of this coordinator, while it leads",
    "missing_nodes": "how many of expected_nodes are not alive; only the leading coordinator reports this",
    "cost_per_month": "dollars for this node's present rate of requests to the bucket, at S3's prices",
}
# The fields of ``PchannelStatus`` that become metrics, with their help texts.
PCHANNEL = {
    "term": "the term in which this node leads the pchannel",
    "bytes_s": "bytes a second taken from producers",
    "lag_ms": "age of the oldest batch that is not durable yet",
    "memory_bytes": "bytes held in memory for the pchannel",
    "vchannels": "partitions on the pchannel",
    "done_bytes": "bytes replayed so far, while the pchannel is being opened",
    "total_bytes": "bytes to replay in all, while the pchannel is being opened",
}
SHARES = "rate_share_entries"
DOWN, BLOCKED = "member_down", "dead_letters_blocked"
TOKEN_CHECKS, ISSUER_UP = "token_checks_total", "issuer_up"
BUDGET, BUDGET_HELD = "memory_budget_bytes", "memory_held_bytes"
BUDGET_WAITING, BUDGET_RECLAIMS = "memory_waiting_clients", "memory_reclaims_total"
POOL, POOL_ALLOCATED = "buffer_pool_bytes", "buffer_pool_allocated_bytes_total"
# The names and help texts of the metrics of the scheduler's queues.
TURN_COUNTERS = {
    "turn_work_ms_total": "estimated time of the work that was started, by kind",
    "turn_waits_total": "how often work was queued for CPU time, by kind",
    "turn_wait_ms_total": "the sum of those waits, by kind",
}
TURN_GAUGES = {
    "turns_waiting": "clients that are queued for CPU time, by kind",
    "turn_longest_wait_ms": "how long the oldest of them has waited, by kind",
}
ASSIGNMENTS = "pchannels that are assigned to this node, by state"


def status_of(member: Member) -> dict[str, Any]:
    """Return a member's fields of ``/status``."""
    coordinator, node, found = member.coordinator, member.node, dict[str, Any]()
    if coordinator is not None:
        leadership = coordinator.leadership
        found["leader"] = coordinator.is_leader
        found["epoch"] = None if leadership is None else leadership.epoch
        found["missing_nodes"] = None if leadership is None else leadership.missing_nodes()
    if node is not None:
        found |= {"node": node.node, "incarnation": node.incarnation, "address": node.address}
        found["cost_per_month"] = node.cost_per_month
        found["pchannels"] = [asdict(status) for status in pchannels_of(member)]
    return found


def pchannels_of(member: Member) -> list[PchannelStatus]:
    """Return the status of each pchannel that is assigned to the member's node."""
    return [] if member.node is None else [owner.status for owner in member.node.owners.values()]


def _down_by_name(term: CoordinatorTerm) -> dict[str, bool]:
    """Return which nodes are not live, apart from those that were drained or hold nothing."""
    membership = term.membership
    return {
        name: membership.standing(name, node.record.incarnation) is not NodeHealth.LIVE
        for name, node in membership.fleet.nodes.items()
        if (node.record.is_up or not node.record.draining)
        and not term.forgetter.is_dispensable(name)
    }


def _token_metrics(verifier: TokenVerifier) -> list[Metric]:
    meaning = "OAuth tokens that were checked, at a Kafka login or a call, by result"
    checks = CounterMetricFamily(PREFIX + TOKEN_CHECKS, meaning, labels=("result",))
    for verdict in TokenVerdict:
        checks.add_metric([verdict], verifier.verdicts[verdict])
    meaning = "1 if the last request for the keys of every OAuth issuer succeeded"
    is_up = all(issuer.keys and not issuer.trouble for issuer in verifier.issuers.values())
    return [checks, GaugeMetricFamily(PREFIX + ISSUER_UP, meaning, value=is_up)]


def _memory_metrics(memory: MemoryBudget) -> list[Metric]:
    meaning = "the part of the budget of memory that is in use, by purpose"
    held = GaugeMetricFamily(PREFIX + BUDGET_HELD, meaning, labels=("purpose",))
    meaning = "clients that wait for memory, by purpose"
    waiting = GaugeMetricFamily(PREFIX + BUDGET_WAITING, meaning, labels=("purpose",))
    for part in memory.report().parts:
        held.add_metric([part.purpose], part.held_bytes)
        waiting.add_metric([part.purpose], part.waiting)
    meaning = "the memory that this process may use for messages"
    limit = GaugeMetricFamily(PREFIX + BUDGET, meaning, value=memory.limit_bytes)
    meaning = "how often memory was taken back from a client that had stalled"
    reclaims = CounterMetricFamily(PREFIX + BUDGET_RECLAIMS, meaning, value=memory.stalls.reclaimed)
    pool = memory.buffers or BUFFERS
    meaning = "the size of the large buffers that are kept for reuse, in use or not"
    kept = GaugeMetricFamily(PREFIX + POOL, meaning, value=pool.size_bytes)
    meaning = "the size of the large buffers that had to be allocated, because none was free"
    allocated = CounterMetricFamily(PREFIX + POOL_ALLOCATED, meaning, value=pool.new_bytes)
    return [limit, held, waiting, reclaims, kept, allocated]


def _turn_metrics(scheduler: Scheduler) -> list[Metric]:
    work, waits, waited = (
        CounterMetricFamily(PREFIX + name, meaning, labels=("kind",))
        for name, meaning in TURN_COUNTERS.items()
    )
    waiting, longest = (
        GaugeMetricFamily(PREFIX + name, meaning, labels=("kind",))
        for name, meaning in TURN_GAUGES.items()
    )
    for kind, queue in scheduler.queues.items():
        work.add_metric([kind], queue.work_us / 1000)
        waits.add_metric([kind], queue.waits)
        waited.add_metric([kind], queue.waited_s * 1000)
        waiting.add_metric([kind], len(queue.turns))
        longest.add_metric([kind], queue.longest_wait_s() * 1000)
    return [work, waits, waited, waiting, longest]


class StreamCollector(Collector):
    """Turns one status snapshot into Prometheus metrics, for a single scrape."""

    def __init__(self, status: dict[str, Any], member: Member | None) -> None:
        self._status = status
        self._pchannels = [] if member is None else pchannels_of(member)
        node, coordinator = member and member.node, member and member.coordinator
        self._blocked = node.dead_letters.blocked() if node else 0
        self._shares = node.quotas.share_entries if node else 0
        self._memory = _memory_metrics(node.memory) if node else []
        self._turns = _turn_metrics(node.scheduler) if node else []
        term = coordinator and coordinator.leadership
        self._down = _down_by_name(term) if term else {}
        verifier = member and member.authorizer.verifier
        self._tokens = _token_metrics(verifier) if verifier else []

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics that have a value."""
        for name, meaning in MEMBER.items():
            value = self._status.get(name)
            if value is not None:
                yield GaugeMetricFamily(PREFIX + name, meaning, value=float(value))
        meaning = "1 if a member does not respond; only the leading coordinator reports this"
        down = GaugeMetricFamily(PREFIX + DOWN, meaning, labels=("member",))
        for name, is_down in self._down.items():
            down.add_metric([name], is_down)
        yield down
        yield from self._tokens
        yield from self._memory
        yield from self._turns
        if "node" not in self._status:
            return
        meaning = "rejected messages that cannot be sent to their dead-letter channel"
        yield GaugeMetricFamily(PREFIX + BLOCKED, meaning, value=self._blocked)
        meaning = "clients and waiting batches among which exceeded rates of writing are divided"
        yield GaugeMetricFamily(PREFIX + SHARES, meaning, value=self._shares)
        states = GaugeMetricFamily(PREFIX + "assignments", ASSIGNMENTS, labels=("state",))
        for state, count in sorted(Counter(status.state for status in self._pchannels).items()):
            states.add_metric([state], count)
        yield states
        for name, meaning in PCHANNEL.items():
            family = GaugeMetricFamily(PREFIX + name, meaning, labels=("pchannel",))
            for status in self._pchannels:
                family.add_metric([status.pchannel], float(getattr(status, name)))
            yield family
