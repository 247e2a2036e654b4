"""The pure rule by which the coordinator judges a member sick, and well again.

A member is sick if it cannot do its work in time while another member can. Its work is to write to
the store and to reach the other members. Only probes count as evidence, because a log that stalls
may be damaged or flooded, and would then condemn each of its leaders in turn. A member whose
clock is far off is sick too (``clocks.py``).

A wrong verdict costs a few moves, but never data. Times are on the coordinator's monotonic clock.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.cluster.health import BrokenLink, Diagnosis, HealthReport

FAILING_MS = 8_000
# After an outage for everybody, all members have reported a good probe within this time.
WITNESS_MS = 6_000
PROBATION_MS, LONGEST_PROBATION_MS = 30_000, 600_000
RELAPSE_MS = 1_800_000  # a member that stays well for so long has a clean record again


@dataclass(frozen=True, slots=True, kw_only=True)
class Vitals:
    """What is known about one member, which includes all its workers.

    Attributes:
        reports: those of its nodes that respond.
        is_eligible: whether it could be given logs, if it were not sick.
        is_old: whether its version makes no probes, so that it could never prove itself.
        clock_fault: what is wrong with its clock, or "".
    """

    incarnation: str
    reports: Sequence[HealthReport] = ()
    is_alive: bool = True
    is_eligible: bool = True
    is_coordinator: bool = False
    is_old: bool = False
    clock_fault: str = ""

    @property
    def store_fault(self) -> str:
        """Why a probe of the store has just failed, or ""."""
        return next((report.store_fault for report in self.reports if report.store_fault), "")

    @property
    def is_failing(self) -> bool:
        """Whether the probes of one of its nodes keep failing."""
        return any(report.failing_ms >= FAILING_MS for report in self.reports)

    @property
    def is_witness(self) -> bool:
        """Whether it has shown that it could take over another member's logs."""
        passing_ms = min((report.passing_ms for report in self.reports), default=0)
        return self.is_eligible and passing_ms >= WITNESS_MS

    @property
    def is_flooded(self) -> bool:
        """Whether one of its nodes has more work than it can do."""
        return any(report.is_flooded for report in self.reports)

    @property
    def is_excused(self) -> bool:
        """Whether it must not be blamed. A flood would only follow its logs to the next member."""
        return self.is_old or (self.is_flooded and not self.clock_fault)


@dataclass(frozen=True, slots=True)
class Case:
    """A diagnosis, and the last time at which the member was not known to be well."""

    diagnosis: Diagnosis
    unwell_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Findings:
    """What the rule remembers: the cases by member, and since when each link has been broken."""

    cases: Mapping[str, Case] = field(default_factory=dict)
    links: Mapping[BrokenLink, float] = field(default_factory=dict)

    @property
    def sick(self) -> dict[str, str]:
        """The reason for each member that is sick."""
        return {name: why for name, case in self.cases.items() if (why := case.diagnosis.reason)}

    def lasting_links(self, now_ms: float) -> list[BrokenLink]:
        """Return the links that have been broken for too long."""
        return sorted(link for link, since in self.links.items() if now_ms - since >= FAILING_MS)


def judged(
    before: Findings, members: Mapping[str, Vitals], links: Collection[BrokenLink], now_ms: float
) -> Findings:
    """Return the findings after one more observation, which condemns at most one member."""
    found = Findings(
        cases={
            name: case
            for name, case in before.cases.items()
            if _still_counts(case, members.get(name), now_ms)
        },
        links={link: before.links.get(link, now_ms) for link in links},
    )
    for name in found.sick:
        found = _with(found, _reviewed(found, name, members, now_ms))
    for name, reason in _suspects(found, members, now_ms):
        if not members[name].is_excused and has_witness(name, members, found.sick):
            diagnosis = Diagnosis(
                member=name,
                incarnation=members[name].incarnation,
                reason=reason,
                relapses=found.cases[name].diagnosis.relapses + 1 if name in found.cases else 0,
            )
            return _with(found, Case(diagnosis, now_ms))
    return found


def inherited(before: Findings, diagnoses: Iterable[Diagnosis], now_ms: float) -> Findings:
    """Add the diagnoses of an earlier coordinator. Their probations start again."""
    theirs = {diagnosis.member: Case(diagnosis, now_ms) for diagnosis in diagnoses}
    return replace(before, cases={**theirs, **before.cases})


def has_witness(suspect: str, members: Mapping[str, Vitals], sick: Collection[str]) -> bool:
    """Return whether another member does better, and could take the suspect's logs."""
    return any(
        vitals.is_witness for name, vitals in members.items() if name not in (suspect, *sick)
    )


def probation_ms(relapses: int) -> int:
    """Return for how long a sick member must be well before it gets logs again."""
    return min(LONGEST_PROBATION_MS, PROBATION_MS << min(relapses, 10))


def needs_witness(found: Findings, members: Mapping[str, Vitals]) -> bool:
    """Return whether there is trouble that no verdict explains, so that all members must probe."""
    sick = found.sick
    return any(_is_open(link, sick) for link in found.links) or any(
        vitals.store_fault or vitals.clock_fault
        for name, vitals in members.items()
        if name not in sick
    )


def common_fault(members: Mapping[str, Vitals]) -> str:
    """Return the store's answer if it keeps failing all members that report, or else ""."""
    heard = [vitals for vitals in members.values() if vitals.reports]
    return heard[0].store_fault if heard and all(vitals.is_failing for vitals in heard) else ""


def _with(found: Findings, case: Case) -> Findings:
    return replace(found, cases={**found.cases, case.diagnosis.member: case})


def _is_open(link: BrokenLink, sick: Collection[str]) -> bool:
    """Return whether neither end of the link has yielded."""
    return link.source not in sick and link.target not in sick


def _still_counts(case: Case, member: Vitals | None, now_ms: float) -> bool:
    if member is None or member.is_old or member.incarnation != case.diagnosis.incarnation:
        return False
    return bool(case.diagnosis.reason) or now_ms - case.unwell_ms < RELAPSE_MS


def _reviewed(found: Findings, name: str, members: Mapping[str, Vitals], now_ms: float) -> Case:
    """Return the case of a sick member, which recovers if it has proved itself or is needed."""
    case, member, sick = found.cases[name], members[name], found.sick.keys()
    is_linked = not any(
        name in (link.source, link.target) and _is_open(link, sick - {name}) for link in found.links
    )
    if not member.reports or member.store_fault or member.clock_fault or not is_linked:
        case = replace(case, unwell_ms=now_ms)
    others = [vitals for other, vitals in members.items() if other not in sick and vitals.is_alive]
    has_proved = now_ms - case.unwell_ms >= probation_ms(case.diagnosis.relapses)
    is_best = member.is_witness and all(
        peer.is_failing or (is_linked and not peer.is_eligible) for peer in others
    )
    if has_proved or is_best or not others:
        return Case(replace(case.diagnosis, reason=""), now_ms)
    return case


def _suspects(
    found: Findings, members: Mapping[str, Vitals], now_ms: float
) -> Iterator[tuple[str, str]]:
    """Yield the members that cannot do their work, each with the reason, the likeliest first."""
    sick = found.sick
    for name, member in members.items():
        if name not in sick and member.is_failing:
            yield name, f"it cannot use the store, although other members can: {member.store_fault}"
        if name not in sick and member.clock_fault:
            yield name, member.clock_fault
    pairs = {frozenset((link.source, link.target)) for link in found.links}
    broken = Counter(name for pair in pairs for name in pair)

    def guilt(name: str) -> tuple[int, bool, bool, str]:
        member = members[name]
        return broken[name], not member.is_eligible, not member.is_coordinator, name

    for link in found.lasting_links(now_ms):
        # A probe runs out of time if either end is too busy.
        is_busy = members[link.source].is_flooded or members[link.target].is_flooded
        if _is_open(link, sick) and not is_busy:
            yield (
                max(link.source, link.target, key=guilt),
                f"{link.source} cannot reach {link.target}",
            )
