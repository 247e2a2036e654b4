"""Applies the rule of ``core/cluster/sickness.py`` to what the nodes report."""

import logging
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.membership import Membership
from woodpecker.streaming.core.cluster import clocks, sickness
from woodpecker.streaming.core.cluster.clocks import MemberClock
from woodpecker.streaming.core.cluster.fleet import Node, NodeHealth
from woodpecker.streaming.core.cluster.health import BrokenLink, HealthOrders, HealthReport
from woodpecker.streaming.core.cluster.sickness import Findings, Vitals
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.features import too_old

EXAMINE_MS = 1_000.0
# A node that reports later than this was cut off, so the diagnoses that it knows may be outdated.
INHERIT_MS = 10_000.0

_log = logging.getLogger("woodpecker.streaming")


class Examiner:
    """Judges the members once a second, and gives its verdicts to the ``Membership``.

    Verdicts are not stored, because a sick coordinator could not write them. All nodes are told,
    and pass them on to the next coordinator. Use it on one event loop.

    Args:
        level: returns the feature level in force.

    Attributes:
        broken_links: the links between members that have been broken for a while.
        store_fault: the store's answer, if the probes of all members fail.
    """

    def __init__(
        self, context: CoordinatorContext, membership: Membership, level: Callable[[], int]
    ) -> None:
        self._context = context
        self._runtime = context.runtime
        self._membership = membership
        self._level = level
        self._began_ms = self._on_time_ms = self._runtime.monotonic_ms()
        self._findings = Findings()
        self.broken_links: Sequence[BrokenLink] = ()
        self.store_fault = ""

    async def run(self) -> None:
        """Judge until cancelled."""
        while True:
            await self._runtime.sleep_ms(EXAMINE_MS)
            self._examine()

    def hear(self, report: HealthReport) -> None:
        """Act on what a node knows of other coordinators."""
        now_ms, epoch = self._runtime.monotonic_ms(), self._context.epoch
        if report.epoch > epoch:
            self._context.on_deposed(f"a member reports to coordinator {report.epoch}")
        elif report.diagnoses and report.epoch < epoch and now_ms - self._began_ms < INHERIT_MS:
            self._findings = sickness.inherited(self._findings, report.diagnoses, now_ms)
            self._examine()

    def why_sick(self, node: Node) -> str:
        """Return what to tell an operator about a node that can lead no log, or ""."""
        # Versions before 0.4.0 start and report ready at a level that they do not know.
        if too_old([node.record], level := self._level()) and self._is_alive(node):
            return f"its version does not know feature level {level}, so upgrade it"
        return self._membership.fleet.sickness(node.record.node)

    def _examine(self) -> None:
        now_ms, before = self._runtime.monotonic_ms(), self._findings.sick
        nodes = [node for node in self._membership.fleet.nodes.values() if node.record.is_up]
        members = self._vitals(nodes, self._check_clocks(nodes, now_ms), now_ms)
        links = self._links(nodes, now_ms)
        found = self._findings = sickness.judged(self._findings, members, links, now_ms)
        sick = found.sick
        self.broken_links = found.lasting_links(now_ms)
        self.store_fault = sickness.common_fault(members)
        orders = HealthOrders(
            diagnoses=[case.diagnosis for case in found.cases.values()],
            probe_store=sickness.needs_witness(found, members),
            addresses=sorted(set(links.values())),
            take_over=any(members[name].is_coordinator for name in sick),
        )
        self._membership.set_health(sick, orders)
        for name in sorted((sick.keys() ^ before.keys()) & members.keys()):
            self._announce(name, sick.get(name, ""))

    def _announce(self, member: str, reason: str) -> None:
        if reason:
            _log.warning(
                "member %s is sick: %s. Other members take over its logs until that is repaired",
                member, reason,
            )  # fmt: skip
        else:
            _log.info("member %s may lead logs again", member)

    def _check_clocks(self, nodes: Sequence[Node], now_ms: float) -> Mapping[str, str]:
        """Return the faults of the members' clocks, and ask to resign if ours has a lasting one."""
        known = {
            _member(node): MemberClock(off_us=node.clock_off_us, refuses=node.refuses(now_ms))
            for node in nodes
            if node.is_heard(now_ms) or node.refuses(now_ms)
        }
        alive = {_member(node) for node in nodes if self._is_alive(node)}
        majority_us = clocks.majority_off_us(known.values(), len(alive | known.keys()))
        if not (fault := clocks.own_fault(majority_us)):
            self._on_time_ms = now_ms
        elif now_ms - self._on_time_ms >= clocks.OUTVOTED_MS:
            self._context.on_outvoted(fault)
        return clocks.clock_faults(known, majority_us)

    def _vitals(
        self, nodes: Sequence[Node], clock_faults: Mapping[str, str], now_ms: float
    ) -> Mapping[str, Vitals]:
        eligible = self._membership.fleet.eligible(now_ms, self._level())
        members: dict[str, list[Node]] = defaultdict(list)
        for node in nodes:
            members[member_of(node.record.node)].append(node)
        return {
            name: Vitals(
                incarnation=workers[0].record.incarnation,
                reports=[
                    worker.health for worker in workers if worker.health and worker.is_heard(now_ms)
                ],
                is_alive=any(map(self._is_alive, workers)),
                is_eligible=any(worker.record.node in eligible for worker in workers),
                is_coordinator=any(
                    worker.record.address == self._context.address for worker in workers
                ),
                is_old=any(map(_is_old, workers)),
                clock_fault=clock_faults.get(name, ""),
            )
            for name, workers in members.items()
        }

    def _is_alive(self, node: Node) -> bool:
        record = node.record
        return self._membership.standing(record.node, record.incarnation) is not NodeHealth.GONE

    def _links(self, nodes: Sequence[Node], now_ms: float) -> Mapping[BrokenLink, str]:
        """Return the links that seem broken now, each with an address that does not respond."""
        heard = {node.record.address: node for node in nodes if node.is_heard(now_ms)}
        pairs = [
            (source, heard[address])
            for source in heard.values()
            if source.health is not None
            for address in source.health.unreached
            if address in heard
        ]
        # A coordinator that misses most nodes is probably cut off itself, and is being replaced.
        if (here := heard.get(self._context.address)) and 2 * len(heard) >= sum(
            map(self._is_alive, nodes)
        ):
            pairs += [(here, node) for node in nodes if node.runs_unheard and self._is_alive(node)]
        links = {
            BrokenLink(source=_member(source), target=_member(target)): target.record.address
            for source, target in pairs
        }
        return {link: address for link, address in links.items() if link.source != link.target}


def _member(node: Node) -> str:
    return member_of(node.record.node)


def _is_old(node: Node) -> bool:
    return node.health is None and node.heard_ms is not None
