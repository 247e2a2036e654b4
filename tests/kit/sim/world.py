"""The world of our own simulations, which adds LogStore nodes, histories and a witness of the rules."""

import asyncio
import random
from collections import Counter
from typing import Any

from tests.kit.history.checkers import Violation
from tests.kit.history.events import Event
from tests.kit.history.recorder import Recorder
from tests.kit.sim.adapters import AdaptersWithNodes
from tests.kit.sim.network import MemoryNetwork
from tests.kit.sim.witness import Witness

from woodpecker.log.rules.ids import Kind
from woodpecker.observability.names import Counter as Count
from woodpecker.observability.names import Event as Happening
from woodpecker.testing.sim.gateway import Gateway
from woodpecker.testing.sim.line import Server
from woodpecker.testing.sim.loop import SimLoop
from woodpecker.testing.sim.objects import SimObjectStore
from woodpecker.testing.sim.records import SimMetadata
from woodpecker.testing.sim.trace import Trace
from woodpecker.testing.sim.weather import Weather
from woodpecker.testing.sim.world import PlainMachine, PlainWorld, Tracing

COUNTED = {
    Count.TAKEOVERS, Count.FENCED, Count.ROLLS, Count.SEALED, Count.TRIMS, Count.GC_DELETED,
    Count.BACKGROUND_ERRORS,
}  # fmt: skip


class World(PlainWorld):
    """What survives every process, and the books of the run.

    Attributes:
        coverage: what the protocol did. failures: what is wrong and no history shows.
        histories: events by log id.
    """

    def __init__(self, loop: SimLoop, seed: int | str, trace: Trace | None = None) -> None:
        super().__init__(loop, seed, trace)
        self.coverage: Counter[str] = Counter()
        self.failures: list[Violation] = []
        self.histories: dict[str, list[Event]] = {}
        self.machines: dict[str, Machine] = {}
        self.page_objects = 1000
        self.gateway: Gateway | None = None  # without one, the bucket knows no checksums
        self.kind = Kind.OBJECT  # of new logs
        self.network = MemoryNetwork(self.runtime)
        self.witness = Witness(self.bucket, self.runtime, self.fail, self.coverage)
        self._last_ns = 0

    @property
    def servers(self) -> tuple[Server, ...]:
        """All that processes talk to."""
        return self.to_objects, self.to_records

    def machine(self, name: str, on_objects: Weather, on_records: Weather) -> Machine:
        """A new process of a name that no other ever had."""
        assert name not in self.machines, name
        machine = self.machines[name] = Machine(self, name, on_objects, on_records)
        return machine

    def now_ns(self) -> int:
        """Time for histories: it grows with every look, so that nothing happens at the same time."""
        self._last_ns = max(self._last_ns + 1, int(self.loop.time() * 1e9))
        return self._last_ns

    def fail(self, rule: str, text: str) -> None:
        """Something is wrong."""
        self.say("world", f"BROKEN {rule}: {text}")
        self.failures.append(Violation(rule=rule, text=text))

    @property
    def requests(self) -> int:
        """Requests carried out so far."""
        return sum(server.seen.total() for server in self.servers)

    @property
    def under_way(self) -> int:
        """Requests whose effect is still to come."""
        return sum(server.under_way for server in self.servers)


class Machine(PlainMachine):
    """One process, with the recorders of its histories and its connections to nodes."""

    world: World

    def __init__(self, world: World, name: str, on_objects: Weather, on_records: Weather) -> None:
        super().__init__(world, name, on_objects, on_records)
        self.rng = random.Random(f"{world.seed} {name}")
        self.should_end = asyncio.Event()
        self.task: asyncio.Task[None] | None = None
        self.is_client = True  # else it is a node, or the judge
        self.held = 0  # what its writers counted as pending when they had ended

    @property
    def is_over(self) -> bool:
        """Whether it should begin nothing new."""
        return self.should_end.is_set()

    @property
    def has_ended(self) -> bool:
        """By itself, or killed."""
        return self.process.is_dead or self.task is None or self.task.done()

    def recorder(self, log_id: str) -> Recorder:
        """Of what this process does to one log; a dead one writes nothing down."""
        events = self.world.histories.setdefault(log_id, [])

        def write(event: Event) -> None:
            if not self.process.is_dead:
                events.append(event)
                if self.world.trace is not None and event.tag in ("call", "return"):
                    self.world.trace.say(self.name, _shown(event))

        return Recorder(self.name, self.world.now_ns, write)

    def adapters(self) -> AdaptersWithNodes:
        """The adapters of a client of the simulated store."""
        world = self.world
        return AdaptersWithNodes(
            name=self.name,
            runtime=self.runtime,
            observer=Noting(self),
            objects=SimObjectStore(
                world.bucket,
                world.objects,
                self.lines[0],
                page_objects=world.page_objects,
                before_delete=world.witness.before_delete,
                checksums=(world.gateway, self.runtime) if world.gateway else None,
            ),
            records=SimMetadata(
                world.records, self.lines[1], self.runtime, after_put=world.witness.after_put
            ),
            network=world.network,
            default_kind=world.kind,
            trace=world.trace,
        )

    def kill(self) -> None:
        """As SIGKILL; its connections break."""
        super().kill()
        self.world.network.crash(self.name)


def _shown(event: Any) -> str:
    if event.tag == "return":
        value = "" if event.value is None else f" {event.value}"
        epoch = f" epoch {event.epoch}" if event.epoch else ""
        return f"  #{event.number}: {event.error or event.outcome}{value}{epoch}"
    items = ",".join(item.uid for item in event.items[:4]) + ("..." if len(event.items) > 4 else "")
    facts = {
        "epoch": event.epoch or None, "expect": event.expect, "before": event.before,
        "name": event.name or None, "sequence": event.sequence,
    }  # fmt: skip
    more = " ".join(f"{key}={value}" for key, value in facts.items() if value is not None)
    return f"  #{event.number} {event.kind} {items} {more}"


class Noting(Tracing):
    """An observer that counts what the protocol does, and tells the trace."""

    _machine: Machine

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self._coverage = machine.world.coverage

    def count(self, name: Count, n: int = 1, **labels: str) -> None:
        if name in COUNTED:
            self._coverage[str(name)] += n
        if name is Count.BACKGROUND_ERRORS and labels.get("job") == "bug":
            self._machine.world.fail("errors", f"{self._machine.name}: a background job met a bug")

    def event(self, name: Happening, **fields: Any) -> None:
        if self._machine.process.is_dead:
            return
        self._coverage[str(name)] += 1
        super().event(name, **fields)
        if name is Happening.CORRUPT:
            self._machine.world.fail("I6", f"{self._machine.name} met damage: {fields}")
