"""Tells the audit log and Prometheus of sick members, broken links, and failing stores and disks.

The audit log also learns what the coordinator has done about an uneven load.
"""

from collections.abc import Callable, Iterator

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.access.events import Event
from woodpecker.streaming.core.cluster.load_reports import PastRebalance
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.member import Member

METRIC = "woodpecker_stream_trouble"
LOOK_MS = 1_000.0
MEMBER, LINK, STORE, JOURNAL = "member", "link", "store", "journal"
# The audit log's words for the beginning and the end of each kind of trouble.
WORDS = {
    MEMBER: ("found a sick member", "readmitted the member"),
    LINK: ("found a broken link", "no longer finds a broken link"),
    STORE: ("found that no member can use the store", "found that the store works again"),
    JOURNAL: ("found a failing journal", "found a repaired journal"),
}


class Troubles(Collector):
    """Follows this member's journal and, while it is the coordinator, its findings.

    A trouble keeps its first reason, because a label that changed would restart its alert.

    Args:
        name: the name of this member.
        journal_fault: returns why its journal cannot write, or "".
    """

    def __init__(self, member: Member, name: str, journal_fault: Callable[[], str]) -> None:
        self._member = member
        self._name = name
        self._journal_fault = journal_fault
        # It is replaced and never changed, because ``collect`` runs in another thread.
        self._reasons: dict[tuple[str, str], str] = {}
        self._rebalance: PastRebalance | None = None

    async def run(self, runtime: Runtime) -> None:
        """Follow the troubles until cancelled."""
        while True:
            await runtime.sleep_ms(LOOK_MS)
            self._look()

    def collect(self) -> Iterator[Metric]:
        """Yield a series for each trouble."""
        meaning = "1 for each sick member, broken link or failing journal, and for a failing store"
        family = GaugeMetricFamily(METRIC, meaning, labels=("kind", "name", "reason"))
        for (kind, name), reason in self._reasons.items():
            family.add_metric([kind, name, reason], 1)
        yield family

    def _look(self) -> None:
        coordinator, before = self._member.coordinator, self._reasons
        term = None if coordinator is None else coordinator.leadership
        found = {}
        if fault := self._journal_fault():
            found[JOURNAL, self._name] = fault
        if self._member.stamps.problem:
            found[STORE, ""] = self._member.stamps.problem
        if term is not None:
            self._record_rebalance(term.rebalancer.last)
            for name, node in term.membership.fleet.nodes.items():
                if why := term.examiner.why_sick(node):
                    found[MEMBER, member_of(name)] = why
            for link in term.examiner.broken_links:
                found[LINK, f"from {link.source} to {link.target}"] = ""
            if term.examiner.store_fault:
                found[STORE, ""] = term.examiner.store_fault
        for kind, name in sorted(found.keys() - before.keys()):
            self._record(WORDS[kind][0], name, found[kind, name])
        for kind, name in sorted(before.keys() - found.keys()):
            # A former coordinator does not know what has become of its findings.
            if term is not None or kind == JOURNAL:
                self._record(WORDS[kind][1], name)
        self._reasons = {key: before.get(key, why) for key, why in found.items()}

    def _record_rebalance(self, last: PastRebalance | None) -> None:
        if last is not None and last != self._rebalance:
            self._rebalance = last
            for change in last.changes:
                self._record(change, "", last.reason)

    def _record(self, what: str, name: str, reason: str = "") -> None:
        self._member.authorizer.note_own(Event(who=self._name, what=what, name=name, reason=reason))
