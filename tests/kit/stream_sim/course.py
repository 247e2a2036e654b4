"""The machines and faults of one simulated streaming service, whatever its users do."""

import asyncio
import random
import time
import traceback
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Any
from unittest.mock import patch

from tests.kit.sim.limits import changed
from tests.kit.sim.nemesis import JUMP_US, Nemesis
from tests.kit.sim.result import Result, complaint_text
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.deposing import ask_the_deposed, depose
from tests.kit.stream_sim.listeners import watch_subscriptions
from tests.kit.stream_sim.plan import Plan, draw_budget
from tests.kit.stream_sim.replacements import watching_replacements
from tests.kit.stream_sim.splitting import Splitter, count_splits, layout_of
from tests.kit.stream_sim.town import (
    AGAIN_S,
    SlotDialer,
    Town,
    check_memory,
    serve,
)

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.streaming.core.read import marks
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.read import runs
from woodpecker.streaming.node.upkeep import retention
from woodpecker.streaming.requests import Drain
from woodpecker.testing.sim.loop import run_after, simulated_loop
from woodpecker.testing.sim.trace import Trace
from woodpecker.testing.sim.weather import Fault
from woodpecker.testing.virtual import Hang

REST_S = 900.0  # virtual: producers must have come to their end by then
MAX_MACHINES = 60
MAX_REQUESTS = 12_000
LONGEST_CUT_S = 15.0
EVERYBODY = "everybody"
AMBUSHED = ("create block", "create block", "create block", "put manifest", "put cursor")
MARK_BYTES = 1_000  # between the marks of the offset index; no run writes the usual megabyte
TRIM_MS = 2_000.0  # virtual: between looks at what may go; a run is too short for the usual minute


def run_course(
    seed: int, plan: Plan, make: Callable[[Town], Course], write: Callable[[str], object] | None
) -> Result:
    """Run the course that ``make`` returns. ``write`` gets the trace, line by line."""
    result = Result(seed=seed)
    ample_bytes = plan.settings.budget_bytes
    draw_budget(seed, plan)
    began_s = time.process_time()
    rng = random.Random(f"stream loop {seed}") if plan.interleave else None
    with (
        simulated_loop(rng) as loop,
        patch.object(retention, "EVERY_MS", TRIM_MS),
        patch.multiple(marks, APART_BYTES=MARK_BYTES, LAST_BATCHES=3),
        # No seed writes enough for many runs of the usual size.
        changed([(runs, "LEAST_RUN_BYTES", 1)], when=plan.settings.budget_bytes == ample_bytes),
    ):
        trace = None if write is None else Trace(loop.time, write)
        town = Town(loop, seed, plan, trace)
        town.say("plan", str(plan))
        course = make(town)
        try:
            with watching_replacements(town):
                loop.run_until_complete(course.run())
            loop.run_until_complete(check_memory(town))
        except Hang as hang:
            town.fail("S14", str(hang))
        except Exception, asyncio.CancelledError:  # noqa: BLE001  a bug of drivers or of the simulator
            town.fail("errors", traceback.format_exc())
        for complaint in loop.complaints:
            town.fail("errors", complaint_text(complaint))
        result.violations = [str(violation) for violation in town.failures]
        result.injected = Counter({str(fault): count for fault, count in town.injected.items()})
        result.coverage = +town.coverage
        result.virtual_s = loop.time()
    result.cpu_s = time.process_time() - began_s
    return result


class Course(ABC):
    """Starts the machines of one run, strikes them, and replaces those that die.

    Attributes:
        ambushed: the requests at which processes are struck.
        finishing: the letters of the slots that are replaced even after the faults have ended.
    """

    ambushed: tuple[str, ...] = AMBUSHED
    finishing = ""

    def __init__(self, town: Town) -> None:
        self.town = town
        self._plan: Plan = town.plan
        self._rng = random.Random(f"{town.seed} stream show")
        self._replacing = True
        self._held: list[tuple[str, str]] = []
        self._to_replace: list[Machine] = []
        self._nemesis = Nemesis(
            town,
            random.Random(f"{town.seed} stream nemesis"),
            strikes=tuple(one for one in self._plan.strikes if one is not Fault.CLOCK_JUMP),
            every_s=self._plan.strike_s,
            late=False,
            long_stop_s=(20.0, 60.0),
            replace=self._replace,
            stop_s=8.0 if self._plan.deposes else 2.0,
            on_nodes=self._strike_network,
            ambushed=self.ambushed,
        )

    @abstractmethod
    async def run(self) -> None:
        """Run the seed from its setup to its judgement."""

    @abstractmethod
    def work_of(self, slot: str, machine: Machine) -> Coroutine[Any, Any, None]:
        """Return the main task of a slot that is not a member."""

    # ------------------------------------------------------------------------------- machines

    def start(self, slot: str) -> Machine:
        """Start the next life of a slot."""
        town = self.town
        life = sum(name.partition(".")[0] == slot for name in town.machines)
        machine = town.machine(f"{slot}.{life}", *self._plan.weathers())
        if self._plan.clocks_wrong and slot[0] in "nc" and self._rng.random() < 0.7:
            error_us = self._clock_error_us(slot)
            town.inject(Fault.CLOCK_WRONG, machine.name, f"by {error_us / 1e6:.3f} s")
            machine.runtime.clock_error_us = error_us
        work: Coroutine[Any, Any, None]
        if slot in town.addresses:
            work = serve(town, machine, slot)
        else:
            work = self.work_of(slot, machine)
            machine.is_client = not self._plan.spares_users
        town.say("world", f"{machine} starts")
        machine.task = machine.process.start(run_after(self._rng.random() * 0.3, work), "main")
        machine.task.add_done_callback(lambda task: self._ended(machine, task))
        return machine

    def _ended(self, machine: Machine, task: asyncio.Task[None]) -> None:
        """A member whose name another process has taken ends by itself; nobody ends by an error."""
        if task.cancelled():
            return
        error = task.exception()
        if error is not None:
            text = "".join(traceback.format_exception(error))
            self.town.fail("errors", f"{machine} ended: {text}")

    def _clock_error_us(self, slot: str) -> int:
        """One of three slots may be hours behind, the others by little: without a majority of right clocks
        nobody can tell which ones are, and no node is fit.

        Nobody is days ahead: after a term that began at such a time, ticks would stay there.
        """
        is_far = slot == "n0" and self._plan.members > 2
        return self._rng.choice(JUMP_US[:3] if is_far else (1_000, -200_000, -30_000_000))

    def _replace(self, machine: Machine) -> None:
        self._to_replace.append(machine)
        self.town.loop.at_ms(self._rng.expovariate(1) * 1000, self._next_life, machine)

    def _next_life(self, machine: Machine) -> None:
        self._to_replace.remove(machine)
        slot = machine.name.partition(".")[0]
        for book in self.town.books.values():
            for view in book.views:
                if view.who == machine.name:
                    view.is_alive = False
        if self._replacing and len(self.town.machines) < MAX_MACHINES:
            self.start(slot)
        elif slot in self.town.addresses or slot[0] in self.finishing:
            self.start(slot)  # the service must be whole in the end, and so must these

    # ------------------------------------------------------------------------ faults, then none

    async def suffer(self) -> None:
        """Inject faults for as long as the plan says."""
        town = self.town
        if Fault.CLOCK_JUMP in self._plan.strikes:
            self._jump()
        tasks = []
        if self._plan.strikes:
            tasks.append(asyncio.ensure_future(self._nemesis.run(self._plan.progress)))
        if self._plan.splits:
            tasks.append(asyncio.ensure_future(Splitter(town, self._nemesis).run()))
        if self._plan.deposes:
            tasks.append(asyncio.ensure_future(depose(town, self._nemesis)))
        if town.books:
            tasks.append(asyncio.ensure_future(ask_the_deposed(town)))
            tasks.append(asyncio.ensure_future(watch_subscriptions(town)))
        until_s = town.loop.time() + self._plan.active_s
        while town.loop.time() < until_s and town.requests < MAX_REQUESTS:
            await asyncio.sleep(0.2)
            for _, leader in town.leaders():
                town.coverage["archive rounds overlap"] += leader.archive.figures.rounds > 1
        for task in tasks:
            task.cancel()
        for outcome in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome
        if self._plan.splits:
            count_splits(town, await layout_of(town))

    def _jump(self) -> None:
        """The wall clock of a member jumps, now and then."""
        members = [m for m in self.town.machines.values() if m.name[0] in "nc" and not m.has_ended]
        if members and self._replacing:
            machine = self._rng.choice(members)
            jump_us = self._clock_error_us(machine.name.partition(".")[0])
            self.town.inject(Fault.CLOCK_JUMP, machine.name, f"by {jump_us / 1e6:.0f} s")
            machine.runtime.clock_error_us += jump_us
            self.town.loop.at_ms(self._rng.expovariate(1 / 8_000), self._jump)

    def _strike_network(self, fault: Fault) -> None:
        town, rng = self.town, self._rng
        alive = sorted(m.name for m in town.machines.values() if not m.has_ended)
        if len(alive) < 2:
            return
        one, other = rng.sample(alive, 2)
        if fault is Fault.NET_RESET and (leaders := town.leaders()) and rng.random() < 0.7:
            # Most pairs of machines have no connection to reset.
            one, other = EVERYBODY, rng.choice(leaders)[0].name
        town.inject(fault, f"{one} {other}")
        if fault is Fault.NET_RESET:
            for name in alive if one == EVERYBODY else [one]:
                town.streams.snap(name, other)
        elif fault is Fault.NET_SLOW:
            town.streams.delay_ms = (0.0, rng.choice((100.0, 1_000.0)))
            town.loop.at_ms(rng.random() * 5_000, self._be_quick)
        else:
            ways = [(one, other)] if fault is Fault.NET_ONE_WAY else [(one, other), (other, one)]
            for way in ways:
                town.streams.hold(*way)
                self._held.append(way)
                town.loop.at_ms(rng.random() * LONGEST_CUT_S * 1000, town.streams.release, *way)

    def _be_quick(self) -> None:
        self.town.streams.delay_ms = self._plan.net_ms

    async def heal(self) -> None:
        """End all faults."""
        town = self.town
        town.say("world", "heals")
        self._replacing = False
        self._nemesis.stop()
        for machine in town.machines.values():
            machine.calm()
        for way in self._held:
            town.streams.release(*way)
        self._be_quick()
        self._nemesis.wake_all()
        for slot in town.addresses:
            await self._undrain(slot)

    async def _undrain(self, slot: str) -> None:
        """What the operator has drained serves again."""
        if not slot.startswith("n"):
            return
        dialer = SlotDialer(self.town, "world")
        for _ in range(200):
            for address in self.town.addresses:
                try:
                    await dialer.endpoint(address).call(Drain(node=slot, draining=False))
                except Refused, Unavailable, OutcomeUnknown:
                    continue
                return
            await asyncio.sleep(AGAIN_S)
        self.town.fail("S14", f"nobody decides: {slot} cannot be taken back")

    async def rest(self, *letters: str) -> bool:
        """Those users come to their end by themselves."""
        town = self.town
        # A life that began later would not be told to end, and would write while the judge reads.
        while any(m.name[0] in letters for m in self._to_replace):
            await asyncio.sleep(0.1)
        machines = [m for m in town.machines.values() if m.name[0] in letters]
        for machine in machines:
            machine.should_end.set()
            if machine.name[0] in "rs" and machine.task is not None:
                machine.task.cancel()  # who waits for messages is not told
        until_s = town.loop.time() + REST_S
        while any(not machine.has_ended for machine in machines):
            if town.loop.time() > until_s:
                for machine in machines:
                    if not machine.has_ended:
                        town.fail("S14", f"{machine} hangs: {_stack(machine)}")
                return False
            await asyncio.sleep(0.5)
        return True


def _stack(machine: Machine) -> str:
    """Where its main task waits."""
    task = machine.task
    if task is None:
        return "nowhere"
    lines = []
    coroutine: Any = task.get_coro()
    while coroutine is not None and hasattr(coroutine, "cr_frame"):
        frame = coroutine.cr_frame
        if frame is not None:
            lines.append(f"{coroutine.__qualname__}:{frame.f_lineno}")
        coroutine = coroutine.cr_await
    return " > ".join(lines[-6:])
