"""Gives a running cluster one ailment, and checks the rule for sick members."""

import asyncio
from collections.abc import Callable

from tests.kit.kafka_sim.ailments import MILD, OF_STORE, ailing
from tests.kit.kafka_sim.ledger import Ledger
from tests.kit.kafka_sim.plan import KafkaPlan
from tests.kit.stream_sim.town import Town

from woodpecker.streaming.coordinator.term import CoordinatorTerm

LOOK_S = 0.5
WARM_S = 10.0
FLOWS_S = 45.0
RETURNS_S = 120.0
# A little less than the rule's own times, because a member learns of the repair only by a probe.
PROBATION_S, SECOND_PROBATION_S = 25.0, 55.0


class Ward:
    """Runs the ailment of a plan, its repair, and perhaps a relapse. No other fault may strike.

    Attributes:
        blamed: the reason for each member that was ever judged sick.
        longest_wait_s: the longest time for which a steady writer completed no round.
        moves: how many terms were given out during the ailment.
        store_fault: what the coordinator said about the store at the end of the ailment.
    """

    def __init__(self, town: Town, plan: KafkaPlan, ledger: Ledger) -> None:
        self._town = town
        self._plan = plan
        self._ledger = ledger
        self._terms: dict[str, int] = {}
        self.blamed: dict[str, str] = {}
        self.longest_wait_s = 0.0
        self.moves = 0
        self.store_fault = ""

    async def run(self) -> None:
        """Go through the whole course, and fail the seed if a rule is broken."""
        town, plan = self._town, self._plan
        await self._watch(WARM_S + town.runtime.random() * WARM_S)
        names = sorted(town.sides, key=lambda name: self._term_of(name) is None)
        members = [town.machines[name] for name in names]
        if plan.victim == "member":
            members.reverse()
        if plan.victim == "everybody" or plan.ailment in MILD:
            with ailing(town, plan.ailment, members, len(members)):
                self.moves = await self._watch(plan.active_s)
                self.store_fault = "".join(one.examiner.store_fault for one in self._coordinators())
            await self._watch(2 * WARM_S)
            self._expect("blame", not self.blamed, f"all had the same trouble, but {self.blamed}")
            return
        for probation_s in (PROBATION_S, SECOND_PROBATION_S)[: 1 + plan.relapses]:
            with ailing(town, plan.ailment, members, 1):
                await self._check_stepping_aside(members[0].name)
            await self._check_return(probation_s)

    async def _check_stepping_aside(self, victim: str) -> None:
        if self._plan.ailment == "flaps":
            # The first outage may be too short for a verdict.
            self.moves += await self._watch(RETURNS_S, until=lambda: bool(self._unready()))
        self.moves += await self._watch(FLOWS_S)
        late = await self._watch(self._plan.active_s - FLOWS_S)
        self._expect("draining", not late, f"{late} logs moved although the fault had not changed")
        self._expect("blame", self.longest_wait_s < FLOWS_S, f"a wait of {self.longest_wait_s} s")
        unready = self._unready()
        is_right = unready == [victim] if self._plan.ailment in OF_STORE else len(unready) == 1
        self._expect("draining", is_right, f"{victim} has the ailment, and {unready} are not ready")

    async def _check_return(self, probation_s: float) -> None:
        town = self._town
        # A flapping store may have been well for a while, and an isolated member counts as gone.
        if self._plan.ailment not in ("flaps", "isolated"):
            await self._watch(probation_s)
            self._expect("recovery", self._unready(), f"it is back within {probation_s} s")

        def is_back() -> bool:
            return (
                len({one for one, _ in town.leaders()}) == len(town.sides) and not self._unready()
            )

        await self._watch(RETURNS_S, until=is_back)
        self._expect("recovery", is_back(), "a repaired member is not ready, or leads no log")

    async def _watch(self, seconds: float, until: Callable[[], bool] = lambda: False) -> int:
        """Let time pass, and return how many terms were given out meanwhile."""
        clock, before = self._town.loop.time, sum(self._terms.values())
        end_s = clock() + seconds
        while clock() < end_s and not until():
            await asyncio.sleep(LOOK_S)
            oldest_s = min(self._ledger.rounds_s.values(), default=clock())
            self.longest_wait_s = max(self.longest_wait_s, clock() - oldest_s)
            for term in self._coordinators():
                fleet = term.membership.fleet
                self.blamed |= fleet.sick
                self._expect(
                    "recovery", len(fleet.sick) < self._plan.members, "no member is eligible"
                )
                for name, record in term.assigner.records().items():
                    self._terms[name] = max(record.term, self._terms.get(name, 0))
        return sum(self._terms.values()) - before

    def _term_of(self, machine: str) -> CoordinatorTerm | None:
        coordinator = self._town.sides[machine].member.coordinator
        return None if coordinator is None else coordinator.leadership

    def _coordinators(self) -> list[CoordinatorTerm]:
        return list(filter(None, map(self._term_of, self._town.sides)))

    def _unready(self) -> list[str]:
        nodes = ((name, side.member.node) for name, side in self._town.sides.items())
        return [name for name, node in nodes if node is not None and node.health_problem]

    def _expect(self, rule: str, holds: object, otherwise: str) -> None:
        if not holds:
            self._town.fail(rule, f"{self._plan.ailment} ({self._plan.victim}): {otherwise}")
