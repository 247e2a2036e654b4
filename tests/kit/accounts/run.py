"""One seed of the clerks on a simulated service: faults, growth, a restore, and the checker."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, fields, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.kit.accounts.checker import check
from tests.kit.accounts.clerk import CHANNEL, FIRST_SHARDS, MOST_SHARDS, Clerk, read_all
from tests.kit.sim.fleet import Fleet
from tests.kit.sim.result import Result
from tests.kit.sim.world import Machine
from tests.kit.stream_sim import plan as stream_plan
from tests.kit.stream_sim.course import REST_S, Course, run_course
from tests.kit.stream_sim.operators import OperatorUser
from tests.kit.stream_sim.town import AGAIN_S, Town
from tests.kit.stream_sim.witness import StreamWitness

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.testing.sim.weather import Fault, Weather
from woodpecker.tools.backup import back_up, restore

JOURNALS, CALM_S = 3, 2.0


@dataclass(slots=True, kw_only=True)
class AccountsPlan(stream_plan.Plan):
    """``producers`` is the number of clerks.

    Attributes:
        shards: as in ``Clerk``.
        growths: how often the partitions are doubled while the faults strike.
        restores: a backup is taken during the faults, and the service later continues from it.
    """

    mode: str
    shards: tuple[int, ...]
    growths: int
    restores: bool


def draw(seed: int) -> AccountsPlan:
    """Return the plan of a seed."""
    rng, base = random.Random(f"accounts plan {seed}"), stream_plan.draw(seed)
    base.theme, base.upgrade_s, base.retention_age_s = "", None, None
    base.producers, base.pace_ms = rng.choice((2, 3, 4)), rng.choice((200.0, 600.0))
    base.active_s, base.splits, base.old_clients = 10.0, seed % 5 in (0, 2), ""
    base.deposes, base.progress = False, "call written"
    # A leader that dies or sleeps with a verdict on its way is the likeliest to mislead.
    base.strikes += (Fault.KILLED_AT_REQUEST, Fault.STOPPED_LONG)
    base.strike_s = max(base.strike_s, 1.0)
    if base.splits:
        base.settings = replace(base.settings, pchannels=1)
    return AccountsPlan(
        **{one.name: getattr(base, one.name) for one in fields(base)},
        mode="quorum" if seed % 4 == 1 else "object",
        shards=rng.choice(((7,), (0, 7), (0, 5, 2, 7))),
        growths=rng.choice((0, 1, 2)),
        restores=seed % 3 == 0,
    )


def run_accounts_seed(seed: int, *, write: Callable[[str], object] | None = None) -> Result:
    """Run one seed. ``write`` gets the trace, line by line."""
    plan = draw(seed)
    with TemporaryDirectory() as folder:
        return run_course(seed, plan, lambda town: AccountsCourse(town, plan, Path(folder)), write)


async def _patiently[T](work: Callable[[], Awaitable[T]]) -> T:
    async with asyncio.timeout(REST_S):
        while True:
            try:
                return await work()
            except Unavailable, OutcomeUnknown:
                await asyncio.sleep(AGAIN_S)


class AccountsCourse(Course):
    """The course of one run."""

    finishing = "p"

    def __init__(self, town: Town, plan: AccountsPlan, folder: Path) -> None:
        super().__init__(town)
        self._own_plan, self._folder = plan, folder
        self._rows: list[tuple[Any, ...]] = []
        self._backup: Path | None = None
        self._fleet = Fleet(town, random.Random(f"{town.seed} fleet"), plan.weathers)
        # The administrator's requests meet the faults of the others, but it has none of its own.
        self._admin = town.machine("admin.0", Weather(), Weather())
        self._admin.is_client = False

    async def run(self) -> None:
        town, plan = self.town, self._own_plan
        await self._start_service("j")
        async with town.client(self._admin) as client:
            options: dict[str, Any] = {"partitions": FIRST_SHARDS, "mode": plan.mode}
            await _patiently(lambda: client.create_channel(CHANNEL, exist_ok=True, **options))
        for slot in [*(f"p{n}" for n in range(plan.producers)), *["o0"] * plan.moves]:
            self.start(slot)
        changing = asyncio.ensure_future(self._change())
        await self.suffer()
        await self.heal()
        await changing
        if not await self.rest("o"):
            return
        await self._progress()
        if plan.restores:
            await self._restore()
            await self._progress()
        if await self.rest("p"):
            await self._check()
            await self.rest("n", "c")

    def work_of(self, slot: str, machine: Machine) -> Coroutine[Any, Any, None]:
        if slot[0] == "o":
            return OperatorUser(self.town, machine, "").main()
        return self._clerk(machine)

    async def _clerk(self, machine: Machine) -> None:
        town, plan = self.town, self._own_plan

        def note(kind: str, *values: Any) -> None:
            if machine.process.is_dead:
                return
            town.say(machine.name, f"{kind} {values}")
            self._rows.append((kind, *values))
            if kind in ("count", "progress"):
                town.coverage[values[0] if kind == "count" else "call written"] += 1

        clerk = Clerk(
            machine.name, note, machine.rng, lambda: machine.is_over,
            pace_s=plan.pace_ms / 1000, shards=plan.shards,
        )  # fmt: skip
        async with town.client(machine, timeout_s=plan.timeout_s) as client:
            await clerk.work(client)

    async def _start_service(self, journal_letter: str) -> None:
        if self._own_plan.mode == "quorum":
            self._fleet.start(JOURNALS, journal_letter)
            await self._fleet.wait_up()
        for slot in self.town.addresses:
            self.start(slot)

    async def _change(self) -> None:
        """Add partitions, and then take a backup."""
        plan, rng = self._own_plan, self._admin.rng
        async with self.town.client(self._admin) as client:
            for count in (2 * FIRST_SHARDS, MOST_SHARDS)[: plan.growths]:
                await asyncio.sleep(rng.uniform(1, plan.active_s / 2))
                self._delay_readers()
                await _patiently(partial(client.alter_channel, CHANNEL, partitions=count))
                self.town.coverage["partitions added"] += 1
        if plan.restores:
            await asyncio.sleep(rng.uniform(0, plan.active_s / 2))
            await _patiently(self._back_up)

    def _delay_readers(self) -> None:
        """Let clerks hear late from one member, so that they may reach added partitions first."""
        town, rng = self.town, self._admin.rng
        for clerk in self._alive("p")[1:]:
            way = town.newest[f"n{rng.randrange(town.plan.members)}"], clerk.name
            town.streams.hold(*way)
            town.loop.at_ms(rng.uniform(1_000, 4_000), town.streams.release, *way)

    async def _back_up(self) -> None:
        self._rows.append(("backup",))
        self._backup = self._folder / str(len(self._rows))
        async with self._admin.client(background=False) as store:
            await back_up(store, self._backup, lambda *_: None)

    def _alive(self, letters: str) -> list[Machine]:
        machines = self.town.machines.values()
        return [one for one in machines if one.name[0] in letters and not one.has_ended]

    async def _progress(self) -> None:
        """Wait until each clerk has written again."""
        before = len(self._rows)
        await asyncio.sleep(CALM_S)
        async with asyncio.timeout(REST_S):
            while self._to_replace or any(
                ("progress", one.name) not in self._rows[before:] for one in self._alive("p")
            ):
                await asyncio.sleep(AGAIN_S)

    async def _restore(self) -> None:
        """Replace the store's contents with the backup, while the clerks sleep and keep their state."""
        town, clerks = self.town, self._alive("p")
        assert self._backup is not None
        for clerk in clerks:
            clerk.process.stop()
        await self._check()
        for member in self._alive("nc"):
            member.kill()
        town.sides.clear()
        await self._fleet.end()
        while town.under_way:
            await asyncio.sleep(AGAIN_S)
        self._rows.append(("restore",))
        town.bucket.objects.clear()
        for record in await town.records.list("", limit=1_000_000):
            await town.records.remove(record.key, expect=record.version)
        town.witness = StreamWitness(town.bucket, town.runtime, town.fail, town.coverage)
        self._fleet = Fleet(town, self._fleet.rng, self._own_plan.weathers)
        async with self._admin.client(background=False) as store:
            await restore(store, self._backup, lambda *_: None)
        town.coverage["backup restored"] += 1
        await self._start_service("i")
        for clerk in clerks:
            clerk.process.wake()

    async def _check(self) -> None:
        async with self.town.client(self._admin) as client:
            partitions = await _patiently(lambda: read_all(client))
        for violation in check(self._rows, partitions):
            self.town.fail(violation.rule, violation.text)
