"""Whenever a restore succeeds, the result equals its backup, but for changes that it warns of.

Each history creates, changes, damages, deletes, backs up and restores logs and channels at random.
They share two names, so a restore often meets a namesake, or what an earlier restore has made.
"""

import asyncio
import random
from collections import Counter
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace

import pytest
from tests.seeds import seeds
from tests.unit.kafka.service_kit import service_on
from tests.unit.tools.backup.kit import read, send
from tests.unit.tools.backup.place_kit import site
from tests.unit.tools.backup.test_parts import bring_back
from tests.unit.tools.backup.test_verdicts import flip_in_store

import woodpecker as wp
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.backup import channels, choosing, parts

NAMES, STEPS = ("a", "b"), 40


@dataclass(frozen=True)
class Content:
    """What a user sees. ``position`` is that of a log's cursor, or of a channel's consumer group."""

    values: tuple[int, ...] = ()
    position: int = 0
    age_s: int | None = None
    objects: tuple[str, ...] = ()


class Logs:
    def __init__(self, store):
        self.store, self.create, self.delete = store, store.create_log, store.delete_log

    async def change(self, name, old, new):
        log = await self.store.open_log(name)
        for value in new.values[len(old.values) :]:
            async with log.open_writer() as writer:
                await writer.append(b"%2000d" % value)
        for key in new.objects[len(old.objects) :]:
            await log.objects.put(key, key.encode())
        if new.age_s != old.age_s:
            await log.alter(retention_age_s=new.age_s)
        await (await log.cursor("reader")).commit(new.position)

    async def content(self, name):
        log = await self.store.open_log(name)
        objects = [bytes(await log.objects.get(one.name)) for one in await log.objects.list()]
        return Content(
            tuple([int(bytes(one.payload)) async for one in log.read()]),
            sum(one.position for one in await log.cursors()),
            (await self.store.environment.catalog.read(name)).options.retention_age_s,
            tuple(one.decode() for one in objects),
        )

    async def own_data(self, name):
        await self.store.run_background(name)
        return f"{(await self.store.open_log(name)).log_id}/sealed/"


class Channels:
    def __init__(self, store, service):
        self.store, self.service, self.client = store, service, service.native
        self.create, self.delete = self.client.create_channel, self.client.delete_channel

    async def change(self, name, old, new):
        channel = await self.client.open_channel(name)
        await send(channel, new.values[len(old.values) :])
        if new.age_s != old.age_s:
            await self.client.alter_channel(name, retention_age_s=new.age_s)
        offsets = {channel.vcid: Committed(offset=new.position, leader_epoch=-1, metadata="")}
        await self.service.context.groups.log_of("g").commit("g", offsets)

    async def content(self, name):
        channel = await self.client.open_channel(name)
        committed = (await self.service.context.groups.committed("g"))[channel.vcid]
        return Content(tuple(await read(channel)), committed.offset, channel.retention_age_s)

    async def own_data(self, name):
        """Only a restored channel has objects whose damage harms no other channel."""
        record = (await self.service.records.load(VCHANNELS.key(name))).record
        if not record.request.startswith("restore-"):
            return None
        return f"{(await self.store.open_log(f'stream.{record.pchannel}')).log_id}/objects/archive/"


@asynccontextmanager
async def kinds_in(store):
    async with service_on(store) as service:
        yield {"log": Logs(store), "channel": Channels(store, service)}


class History:
    """``live`` has the step that made each log or channel and its content, by kind and name."""

    def __init__(self, seed, here, kinds, caplog):
        self.chance, self.here, self.kinds, self.caplog = random.Random(seed), here, kinds, caplog
        self.live, self.saved, self.damaged = {}, {}, set()
        self.steps, self.outcomes = [], Counter()
        # Unlike ``saved``, this includes the incomplete backups, which may have a namesake too.
        self.attempted = []

    async def run(self):
        for kind in self.kinds:
            await self.do(self.change, kind, NAMES[0])
        await self.do(self.back_up)
        steps = [self.change, self.delete, self.restore] * 2 + [self.damage, self.back_up]
        for _ in range(STEPS):
            await self.do(*map(self.chance.choice, (steps, list(self.kinds), NAMES)))
        async with self.here.restored() as copy, kinds_in(copy) as kinds:
            for (kind, name), (_, content) in [*self.saved.values()][-1].items():
                assert await kinds[kind].content(name) == content, self.steps

    async def do(self, step, *arguments):
        self.steps.append((step.__name__, *arguments))
        await asyncio.sleep(0.01)
        await step(*arguments)

    async def change(self, kind, name):
        number = len(self.steps)
        if (kind, name) in self.damaged:
            return
        if (kind, name) not in self.live:
            await self.kinds[kind].create(name)
        born, old = self.live.get((kind, name), (number, Content()))
        changes = [{"values": (*old.values, number)}]
        if old.values:
            changes += [{"position": len(old.values)}, {"age_s": 100_000 + number}]
            changes += [{"objects": (*old.objects, f"{number:03}")}] * (kind == "log")
        new = replace(old, **self.chance.choice(changes))
        await self.kinds[kind].change(name, old, new)
        self.live[kind, name] = born, new

    async def delete(self, kind, name):
        if self.live.pop((kind, name), None):
            await self.kinds[kind].delete(name)
            self.damaged.discard((kind, name))

    async def damage(self, kind, name):
        is_sound = (kind, name) in self.live.keys() - self.damaged
        if is_sound and (prefix := await self.kinds[kind].own_data(name)):
            flip_in_store(self.here, prefix)
            self.damaged.add((kind, name))

    async def back_up(self, *_):
        self.attempted.append(dict(self.live))
        with suppress(*[wp.Corrupt] * bool(self.damaged)):
            self.saved[(await self.here.back_up()).name] = dict(self.live)

    async def restore(self, kind, new):
        backup = self.chance.choice([None, self.chance.choice(list(self.saved))])
        command = kind, self.chance.choice(NAMES), new, backup
        await self.do(self.command, *command)
        while self.chance.random() < 0.6:
            if step := self.chance.choice([None, self.change, self.damage, self.delete]):
                await self.do(step, kind, new)
            await self.do(self.command, *command)

    async def command(self, kind, old, new, backup):
        """Do what ``woodpecker restore`` does, and judge the outcome."""
        self.caplog.clear()
        wanted, here = parts.Parts(**{f"{kind}s": {new: old}}), self.here

        def births(backups):
            return {one[kind, old][0] for one in backups if (kind, old) in one}

        try:
            chosen, source = await choosing.backup_with(here.place(), backup, wanted)
        except wp.NotFound:
            assert (kind, old) not in self.saved[backup or [*self.saved][-1]], self.steps
            return
        except wp.InvalidRequest as error:
            has_namesake = backup is None and len(births(self.attempted)) > 1
            if not has_namesake or "created again" not in str(error):
                raise
            self.outcomes[kind, "namesake"] += 1
            await self.command(kind, old, new, [*self.saved][-1])
            return
        born, content = self.saved[chosen.name][kind, old]
        assert backup is not None or births(self.saved.values()) == {born}, self.steps
        result = await self.attempt(kind, f"{old}={new}", source)
        if isinstance(result, wp.AlreadyExists):
            assert f"lose its {len(self.live[kind, new][1].values)} " in str(result), self.steps
            self.outcomes[kind, "damaged" if "is damaged" in str(result) else "refused"] += 1
            return
        assert (result[new] is None) == ((kind, new) in self.live), self.steps
        assert (kind, new) not in self.damaged, f"a false success: {self.steps}"
        found = await self.kinds[kind].content(new)
        assert self.is_explained(found, content), f"a false success: {self.steps}"
        assert found == self.live.setdefault((kind, new), (len(self.steps), content))[1], self.steps
        self.outcomes[kind, "already there" if result[new] is None else "restored"] += 1

    def is_explained(self, found, saved):
        """Whether the backup's data is there, and a warning names each change since its restore."""
        warning = self.caplog.text.partition("differs from the backup in its")[2]
        return (
            found.values == saved.values
            and set(found.objects) >= set(saved.objects)
            and (found.objects == saved.objects or "added objects" in warning)
            and (found.age_s == saved.age_s or "age limit" in warning)
            and (found.position == saved.position or "cursors" in warning or "offsets" in warning)
        )

    async def attempt(self, kind, names, source):
        try:
            if kind == "log":
                return await bring_back(self.here, None, logs=[names], source=source)
            return await bring_back(self.here, self.kinds[kind].service, names, source=source)
        except wp.AlreadyExists as error:
            return error


@on_virtual_time
async def run(seed, caplog, reached):
    async with site(VirtualRuntime(seed)) as here, kinds_in(here.store) as kinds:
        history = History(seed, here, kinds, caplog)
        await history.run()
        reached.update(history.outcomes)


def search(caplog):
    reached = set()
    for seed in range(100):
        run(seed, caplog, reached)
    return reached


@pytest.mark.parametrize("seed", seeds(6, slow=9))
def test_a_restore_that_succeeds_equals_its_backup(seed, caplog):
    run(seed, caplog, set())


@pytest.mark.slow
def test_the_histories_reach_every_outcome(caplog):
    outcomes = ("restored", "already there", "refused", "damaged", "namesake")
    assert search(caplog) == {(kind, one) for kind in ("log", "channel") for one in outcomes}


@pytest.mark.slow
@pytest.mark.parametrize("check", ["log_difference", "partitions_difference", "_difference"])
def test_the_histories_notice_a_missing_comparison(check, caplog, monkeypatch):
    async def no_difference(*_):
        return ""

    owners = parts, channels.comparing, channels.ChannelRestore
    monkeypatch.setattr(next(one for one in owners if hasattr(one, check)), check, no_difference)
    with pytest.raises(AssertionError, match="a false success"):
        search(caplog)
