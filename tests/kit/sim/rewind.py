"""Puts back the metadata of a random earlier moment, and then uses and repairs the store [L37 to L43].

Several clients write, seal, trim, move and delete logs. Some keep running through the restore. The
judge knows every acknowledged entry, and allows an operation only to be right or to be refused.
"""

import asyncio
import random
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field

from tests.kit.sim import limits
from tests.kit.sim.fleet import Fleet
from tests.kit.sim.witness import Witness
from tests.kit.sim.world import World

from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.formats import keys
from woodpecker.log.integrity.staleness import RECENT_MS
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.write.writer import LogWriter
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.sim.weather import Fault, Weather
from woodpecker.tools.repair.store import apply_repair, plan_repair

NAMES = ("a", "b")


def run_rewind(seed: int) -> Counter[str]:
    """Run one seed, and count what happened. Raises: AssertionError, WoodpeckerError: it failed."""
    with (
        simulated_loop(random.Random(f"loop {seed}")) as loop,
        limits.changed(limits.TINY, when=seed % 4 < 2),
    ):
        story = _Story(World(loop, seed), has_nodes=seed % 2 == 1)
        loop.run_until_complete(story.run())
    return story.seen


@dataclass
class _Truth:
    """The acknowledged entries of a log by seq, and its trim point."""

    entries: dict[int, bytes] = field(default_factory=dict)
    trimmed: int = 0

    @property
    def end(self) -> int:
        return max(self.entries, default=-1) + 1


class _Historian(Witness):
    """Keeps every write of a manifest, instead of requiring that manifests only advance."""

    def __init__(self, world: World) -> None:
        super().__init__(world.bucket, world.runtime, world.fail, world.coverage)
        self.writes: list[tuple[str, bytes]] = []

    def after_put(self, key: str, value: bytes) -> None:
        if key.startswith(keys.LOGS):
            self.writes.append((key, value))


class _Story:
    """The course of one run."""

    def __init__(self, world: World, *, has_nodes: bool) -> None:
        self.seen = Counter[str]()
        self._world = world
        self._rng = random.Random(f"{world.seed} rewind")
        self._historian = world.witness = _Historian(world)
        self._modes = ("quorum", "quorum", "object") if has_nodes else ("object",)
        self._fleet = Fleet(world, self._rng, lambda: (Weather(), Weather()))
        self._truth: dict[str, _Truth] = {}
        self._writers: dict[str, list[LogWriter]] = {name: [] for name in NAMES}
        self._open = AsyncExitStack()
        self._oldest = 0  # the restored metadata has at least this many writes

    async def run(self) -> None:
        rng = self._rng
        async with self._open:
            if "quorum" in self._modes:
                self._fleet.start(rng.choice((3, 5)))
                self._open.push_async_callback(self._fleet.end)
                await self._fleet.wait_up()
            clients = [await self._client(), await self._client()]
            for _ in range(rng.randint(4, 24)):
                await self._step(rng.choice(clients), rng.choice(NAMES))
            plan = await plan_repair(clients[0].environment)
            assert not plan.logs and not plan.findings.problems, f"false alarm: {plan.findings}"
            await self._cut_off_a_writer()
            await self._put_back()
            for _ in range(rng.randint(0, 6)):
                await self._try(rng.choice([*clients, None]) or await self._client())
            await self._repair()
            self._world.to_records.cut_off.clear()
            for name in NAMES:
                await self._judge(rng.choice(clients), name)

    def _next_machine(self) -> str:
        return f"c{len(self._world.machines)}"

    async def _client(self) -> Client:
        machine = self._world.machine(self._next_machine(), Weather(), Weather())
        return await self._open.enter_async_context(machine.client(background=False))

    async def _step(self, client: Client, name: str) -> None:
        rng = self._rng
        if name not in self._truth:
            await self._write(client, name)
            return
        log, truth = await client.open_log(name), self._truth[name]
        steps = ("write", "collect", "trim", "move", "delete", "wait")
        match rng.choices(steps, (8, 4, 3, 1, 1, 1))[0]:
            case "write":
                await self._write(client, name)
            case "collect":
                assert not (await client.run_background(name)).errors
            case "trim":
                tail = await log.tail()
                report = await log.trim(rng.choice((tail, rng.randint(0, tail))), force=True)
                truth.trimmed = report.trim_point
            case "move":
                await log.alter(mode=rng.choice(self._modes))
            case "delete":
                await client.delete_log(name)
                del self._truth[name]
                self._writers[name].clear()
            case _:
                await asyncio.sleep(25)

    async def _write(self, client: Client, name: str) -> None:
        mode, age_s = self._rng.choice(self._modes), self._rng.choice((20, 3600))
        log = await client.create_log(
            name, exist_ok=True, mode=mode, segment_max_blocks=3, segment_max_age_s=age_s
        )
        writer = await log.open_writer()
        self._open.push_async_callback(_close, writer)
        for _ in range(self._rng.randint(1, 7)):
            await self._append(name, writer)
        if self._rng.random() < 0.5:
            await writer.close()
        else:
            self._writers[name].append(writer)

    async def _append(self, name: str, writer: LogWriter) -> None:
        payload = self._rng.randbytes(self._rng.choice((8, 600)))
        seq = await writer.append(payload)
        truth = self._truth.setdefault(name, _Truth())
        assert seq >= truth.end, f"log {name}: seq {seq} is used twice"
        truth.entries[seq] = payload

    async def _cut_off_a_writer(self) -> None:
        """In some runs, leave a writer with an empty segment and without the metadata [L43]."""
        rng = random.Random(f"{self._world.seed} cut off")
        if not self._truth or rng.random() < 0.6:
            return
        name, machine = rng.choice(sorted(self._truth)), self._next_machine()
        writer = await (await (await self._client()).open_log(name)).open_writer()
        self._open.push_async_callback(_close, writer)
        self._writers[name].append(writer)
        await self._append(name, writer)
        for _ in range(2):
            self._oldest = rng.choice((self._oldest, len(self._historian.writes)))
            writer.roll()
            await asyncio.sleep(1)
        self._world.to_records.cut_off[machine] = rng.choice((Fault.REFUSING, Fault.SILENT))
        self.seen["a writer is cut off"] += 1

    async def _put_back(self) -> None:
        records, writes = self._world.records, self._historian.writes
        old = dict(writes[: self._rng.randint(self._oldest, len(writes))])
        for key in map(keys.manifest, NAMES):
            now = await records.get(key)
            if now is not None and key in old:
                await records.put(key, old[key], expect=now.version)
            elif now is not None:
                await records.remove(key, expect=now.version)
                self.seen["a log is unknown"] += 1
        # The protocol assumes that a restore takes this long [L38, L43].
        await asyncio.sleep(RECENT_MS / 1000)

    async def _try(self, client: Client) -> None:
        """Use the store before its repair."""
        name = self._rng.choice(NAMES)
        action = self._rng.choice(("read", "write", "collect", "go on"))
        if name not in self._truth:
            return
        try:
            if action == "read":
                await self._read(client, name)
            elif action == "write":
                await self._write(client, name)
            elif action == "collect":
                await client.run_background()
            else:
                await self._go_on(name)
        except StaleMetadata:
            self.seen[f"{action} is refused"] += 1

    async def _go_on(self, name: str) -> None:
        for writer in self._writers[name]:
            await asyncio.sleep(0.1)
            with suppress(WoodpeckerError):
                await self._append(name, writer)

    async def _read(self, client: Client, name: str) -> None:
        truth = self._truth[name]
        # Readers of a quorum segment learn of its last block a moment later.
        await asyncio.sleep(1)
        read = {one.seq: bytes(one.payload) async for one in (await client.open_log(name)).read()}
        for seq, payload in truth.entries.items():
            assert seq < truth.trimmed or read.get(seq) == payload, f"log {name}: {seq} is lost"

    async def _repair(self) -> None:
        for patience_s in (self._rng.random() * 0.3, None):
            env = (await self._client()).environment
            try:
                async with asyncio.timeout(patience_s):
                    findings = await apply_repair(env, await plan_repair(env))
                assert not findings.problems, findings.problems
                self.seen["a log is repaired"] += len(findings.changes)
            except TimeoutError:
                self.seen["a repair is interrupted"] += 1
        assert not (await plan_repair((await self._client()).environment)).findings.changes

    async def _judge(self, client: Client, name: str) -> None:
        if name not in self._truth:
            with suppress(NotFound):
                raise AssertionError(f"the deleted {await client.open_log(name)} is back")
            return
        await self._go_on(name)
        await self._write(client, name)
        assert not (errors := (await client.run_background()).errors), errors
        await self._read(client, name)
        await (await client.open_log(name)).verify()


async def _close(writer: LogWriter) -> None:
    with suppress(WoodpeckerError):
        await writer.close()
