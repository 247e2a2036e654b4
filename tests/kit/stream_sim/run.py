"""One seed of a streaming service with native users: faults, healing, rest and judgement."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from tests.kit.sim.result import Result
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.books import Book
from tests.kit.stream_sim.course import Course, run_course
from tests.kit.stream_sim.guests import invite
from tests.kit.stream_sim.judge import Judge
from tests.kit.stream_sim.plan import draw
from tests.kit.stream_sim.town import Town, opened
from tests.kit.stream_sim.users import FINISHES, USERS

from woodpecker.errors import OutcomeUnknown, OutOfRange, Unavailable
from woodpecker.streaming.core.features import COUNTING
from woodpecker.streaming.metadata.features import raise_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.sim.weather import Weather


def run_stream_seed(seed: int, *, write: Callable[[str], object] | None = None) -> Result:
    """Run one seed; ``write`` gets the trace, line by line."""
    return run_course(seed, draw(seed), Show, write)


class Show(Course):
    """The course of one run."""

    finishing = FINISHES

    def __init__(self, town: Town) -> None:
        super().__init__(town)
        self._channels: dict[str, str] = {}  # by the slot of a user

    async def run(self) -> None:
        """Faults, healing, rest, judgement."""
        plan, town = self.town.plan, self.town
        for number in range(plan.channels):
            town.books[f"ch{number}"] = Book(f"ch{number}")
        records = StreamRecords(town.records, town.runtime)
        if plan.upgrade_s is not None:
            await raise_level(records, COUNTING)
        await invite(town)
        for slot in town.addresses:
            self.start(slot)
        for letter, count in (
            ("p", plan.producers), ("r", plan.consumers), ("s", plan.subscribers),
            ("o", int(plan.moves)), ("d", plan.deleters), ("b", plan.broadcasters),
            ("k", plan.kafka_producers), ("g", plan.kafka_readers),
            ("v", plan.guests),
        ):  # fmt: skip
            for number in range(count):
                channel = 0 if letter == "s" else number % plan.channels
                name = f"d{number}" if letter == "d" else f"ch{channel}"
                self._channels[f"{letter}{number}"] = name
                self.start(f"{letter}{number}")
        await asyncio.gather(self.suffer(), self._upgrade(records), self._trim())
        await self.heal()
        if not await self.rest("p", "o", "d", "b", "k", "g", "v"):
            return
        judge = Judge(town)
        if not await judge.settle() or not await self.rest("r", "s"):
            return
        await judge.judge()
        await self.rest("n", "c")

    async def _upgrade(self, records: StreamRecords) -> None:
        plan = self.town.plan
        if plan.upgrade_s is not None and plan.upgrade_s < plan.active_s:
            await asyncio.sleep(plan.upgrade_s)
            await raise_level(records)
            self.town.coverage["feature level raised"] += 1

    async def _trim(self) -> None:
        """Now and then remove the first few messages of a channel."""
        town = self.town
        if not town.plan.trims:
            return
        machine = town.machine("trimmer.0", Weather(), Weather())
        machine.is_client = False
        async with opened(town, machine, "ch0") as channel:
            while town.loop.time() < town.plan.active_s:
                await asyncio.sleep(2)
                # A short retention may overtake this reader.
                with suppress(Unavailable, OutcomeUnknown, OutOfRange):
                    if found := [one.position async for one in channel.consume(end="tail")]:
                        await channel.trim(machine.rng.choice(found[:5]).seq, force=True)

    def work_of(self, slot: str, machine: Machine) -> Coroutine[Any, Any, None]:
        return USERS[slot[0]](self.town, machine, self._channels[slot]).main()
