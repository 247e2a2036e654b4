"""An operator's random history, in which the metadata is lost or put back, and then repaired.

It has modes, retention, users, topics, splits, trims, an upgrade and a plain log, the ledger. No
acknowledged message may be lost, no offset be given out twice, and no stranger be admitted who was
refused before. ``python -m tests.simulation.operator_history FIRST COUNT`` runs many seeds.
"""

import asyncio
import logging
import sys
import traceback
from contextlib import suppress
from dataclasses import replace
from unittest.mock import AsyncMock, patch

from tests.combinations.stateful.old_metadata import put_back, snapshot_of
from tests.kit.kafka_sim.client import Failed
from tests.kit.stream_sim.town import SlotDialer
from tests.older_stores import use_older_marker
from tests.simulation.old_service import LONG_S, Story, tell

import woodpecker as wp
from woodpecker.app.dialing import access_of
from woodpecker.base.security.credentials import Access
from woodpecker.cli.cluster import standbys, upgrade
from woodpecker.kafka.server import KafkaServer
from woodpecker.log.formats import keys
from woodpecker.log.formats.records import decode_manifest
from woodpecker.streaming.auth.authorizer import INSIDE, Principal
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.access.users import without_user
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import Roll
from woodpecker.streaming.requests.retention import GetDefaultRetention, SetDefaultRetention
from woodpecker.testing.sim import adapters
from woodpecker.tools.repair.log_holds import resume_retention
from woodpecker.tools.repair.report import Findings
from woodpecker.tools.repair.store import apply_repair, plan_repair

SHORT_S, RESTORE_S = 10, 31
# Only a repair raises an epoch by so much.
REPAIR_EPOCHS = 1_000
ORIGIN = "/objects/origin"
# Parts of the keys of the objects that these releases did not write.
NOT_IN_0_4 = ("stamps/note-", "protected/", "topics/", "/note-options", "journals/")
NOT_IN_0_3 = ("stamps/", "protected/", "topics/", "/note-", "journals/", "names/", ORIGIN)


class History(Story):
    """Adds an operator's commands to a story.

    Attributes:
        ledger: by seq, the entries that no retention or trim was allowed to delete.
        has_notes: whether the bucket has all notes, so that a repair must know the settings.
        has_old_split: whether a log was split as 0.3.0 did, so that only the new notes say how.
    """

    def __init__(self, seed, *, level=None, **setup):
        super().__init__(seed, mode="quorum", **setup)
        self.records = StreamRecords(self.town.records, self.town.runtime)
        self.journals, self.level = self.cluster._journals, level
        self.is_protected, self.has_notes, self.has_old_split = False, True, False
        self.mode, self.default_ms = "object", None
        self.ledger, self.ledger_end, self.ledger_age_s = {}, 0, SHORT_S
        self.steps, self._writes, self._stranger = [], {}, None

    async def start(self):
        witness, after_put = self.town.witness, self.town.witness.after_put

        def observe(key, value):
            if key.startswith(keys.LOGS):
                # The witness judges single steps, but a repair skips all since the old manifest.
                new = decode_manifest(value)
                last = witness._last.get(new.log_id, new)
                if new.epoch >= last.epoch + REPAIR_EPOCHS:
                    del witness._last[new.log_id]
                elif new.awaits_journals and not last.awaits_journals:
                    # A repair closes a log by giving its epoch a token that no writer has.
                    assert new.token != last.token
                    witness._last[new.log_id] = replace(last, token=new.token)
            after_put(key, value)

        witness.after_put = observe
        async with self.cluster.store() as store:
            await store.create_log("ledger", retention_age_s=SHORT_S)
        if self.level:
            await self.records.put(FEATURES, Features(level=self.level), expect=None)
        await super().start()
        self._stranger = asyncio.create_task(self._try_without_login())

    # --- changes ---

    async def switch_mode(self):
        self.mode = "quorum" if self.mode == "object" else "object"
        async with self.cluster.store() as store:
            for machine, leader in self.town.leaders():
                await (await store.open_log(leader.log.name)).alter(mode=self.mode)
                endpoint = SlotDialer(self.town, "operator").endpoint(machine.name)
                await endpoint.call(Roll(pchannel=leader.name))

    async def add_user(self):
        async with self.cluster.store() as store:
            await access_of(store).add_key(f"u{next(self._numbers)}", with_key=False)
        self.is_protected = True

    async def remove_users(self):
        async with self.cluster.store() as store:
            for name in (await access_of(store).load()).users:
                await access_of(store).change(lambda rules, name=name: without_user(rules, name))

    async def set_default(self, retention_ms=None):
        self.default_ms = retention_ms or 1000 * (LONG_S + next(self._numbers))
        await self.cluster.ask(SetDefaultRetention(retention_ms=self.default_ms))

    async def append(self):
        async with self.cluster.store() as store:
            log = await store.open_log("ledger")
            async with log.open_writer() as writer:
                seq = await writer.append(value := b"e%d" % next(self._numbers))
        assert seq >= self.ledger_end, f"seq {seq} of the ledger is used twice"
        self.ledger_end = seq + 1
        if self.ledger_age_s != SHORT_S:
            self.ledger[seq] = value

    async def keep_ledger(self):
        self.ledger_age_s = LONG_S + next(self._numbers)
        await self._alter_ledger(retention_age_s=self.ledger_age_s)
        await self.append()
        await self.append()

    async def switch_ledger(self):
        await self._alter_ledger(mode=self.rng.choice(("object", "quorum")))
        await self.append()

    async def trim_ledger(self):
        start = max(self.ledger_end - 2, 0)
        async with self.cluster.store() as store:
            await (await store.open_log("ledger")).trim(start, force=True)
        self.ledger = {seq: one for seq, one in self.ledger.items() if seq >= start}

    async def _alter_ledger(self, **options):
        async with self.cluster.store() as store:
            await (await store.open_log("ledger")).alter(**options)

    async def drop_notes(self, parts):
        found = [key for key in self.town.bucket.objects if any(one in key for one in parts)]
        await self.town.objects.delete(found)
        self.has_old_split |= any(key.endswith(ORIGIN) for key in found)
        if "journals/" in parts:
            await use_older_marker(self.town.objects)
        self.has_notes = False

    async def upgrade(self):
        """Leave the bucket as an earlier release would have, and run `cluster upgrade`."""
        await self.cluster.kill()
        await self.drop_notes(NOT_IN_0_3 if self.level else NOT_IN_0_4)
        await self.cluster.start()
        # The simulator has no coordinators on standby, and no sockets to ask for them.
        with patch.object(standbys, "check_standbys", AsyncMock()):
            async with self.cluster.store() as store:
                *_, failure = await upgrade._raise_level(store, Access())
        assert failure is None, failure
        self.level, self.has_notes = None, True

    async def change(self):
        rng, name = self.rng, self.rng.choice("ab")
        if name not in self.topics:
            step, args = self.create, [name, rng.choice((1, 3))]
        elif rng.random() < 0.45:
            usual = self.transact, self.split, self.trim, self.keep_longer, self.wait
            rare = self.commit, self.grow, self.delete, self.restart
            step, args = rng.choice(usual * 2 + rare), [name]
        else:
            usual = self.switch_mode, self.add_user, self.keep_ledger, self.upgrade
            rare = self.remove_users, self.set_default, self.switch_ledger, self.trim_ledger
            step, args = rng.choice(usual * 2 + rare), []
        self.steps.append(" ".join(map(str, [step.__name__, *args])))
        await step(*args)

    # --- strangers ---

    async def admits_strangers(self):
        machine = self.cluster.application
        dialer = SlotDialer(self.town, machine.name, Principal())
        with suppress(wp.WoodpeckerError):
            async with self.town.client(machine, timeout_s=2, dialer=dialer) as client:
                for name in list(self.topics):
                    async for _ in (await client.open_channel(name)).consume(end="tail"):
                        pass
                    return True
        return False

    async def _try_without_login(self):
        """Besides reading, watch the switch that all listeners ask, to miss no short moment."""
        while True:
            for _ in range(40):
                await asyncio.sleep(0.25)
                for name, side in self.town.sides.items():
                    is_open = side.member.authorizer.is_open
                    if self.is_protected and is_open and not self.town.machines[name].has_ended:
                        return
            if self.is_protected and await self.admits_strangers():
                return

    # --- the loss and the repair ---

    async def lose(self, snapshot, *, kill=True):
        """Replace all records. Nothing restarts until ``restart_all``."""
        self.journals._is_over = True
        if kill:
            await self.cluster.kill()
            for node in self.journals.nodes:
                self.journals.kill(node, power=False, down_s=LONG_S)
        running = [one.process for one in self.town.machines.values() if not one.has_ended]
        for process in running:
            process.stop()
        await asyncio.sleep(RESTORE_S)
        for key in snapshot_of(self.town):
            self.town.records._records.drop(key)
        put_back(self.town, snapshot)
        for process in running:
            process.wake()

    async def restart_all(self, *, journals=True):
        """Do what supervisors and producers do. Without its metadata, a store cannot be opened."""
        for name in sorted(self.topics.keys() - self._writes.keys()):
            self._writes[name] = asyncio.create_task(self.send(name))
        try:
            store = await self.cluster.store(background=True).open()
        except wp.InvalidRequest:
            await asyncio.sleep(15)
            return
        if journals:
            self.journals._is_over = False
            self.journals.wake()
        for _ in range(15):
            self.cluster.launch()
            await asyncio.sleep(1)
        await store.close()

    async def repair_once(self, *, killed_after_s=None, **options):
        """Run `woodpecker repair --yes`, and return its findings, or None if it is killed."""
        machine = self.cluster._new_machine("repair")

        async def work():
            # The command opens a store whose metadata is lost.
            with patch.object(adapters, "check_store", AsyncMock()):
                env = await (opened := machine.adapters()).open()
            try:
                plan = await plan_repair(env, **options)
                findings = await apply_repair(env, plan) if plan.findings.changes else plan.findings
            except wp.Unavailable as error:
                if "repair again" not in str(error):
                    raise
                findings = Findings(problems=[str(error)])
            await opened.close()
            return findings

        machine.task = machine.process.start(work(), "repair")
        if (await asyncio.wait([machine.task], timeout=killed_after_s))[0]:
            return machine.task.result()
        return machine.kill()

    async def recover(self):
        """Repair as the manual says, and return the holds that are left."""
        if (findings := await self.repair_once()).problems:
            await self.restart_all(journals=False)
            await self.restart_all()
            findings = await self.repair_once()
        if any("--journals" in one.command for one in findings.holds):
            assert not self.has_notes
            findings = await self.repair_once(journals=len(self.journals.nodes))
        if any("--confirm-users" in one for one in findings.problems):
            assert self.level or not self.has_notes
            findings = await self.repair_once(confirms_users=True)
        assert not findings.problems, findings.problems
        await self.restart_all()
        await self.cluster.start()
        await asyncio.gather(*self._writes.values())
        self._writes.clear()
        return findings.holds

    async def lift(self, holds):
        """Act on the holds, and restore the settings that no note had."""
        async with self.cluster.store() as store:
            if any(one.kind == "logins" for one in holds) and not self.is_protected:
                await access_of(store).reopen()
            if not self.has_notes:
                await self._alter_ledger(retention_age_s=self.ledger_age_s)
                await self.switch_mode()
                await self.set_default()
            await resume_retention(store.environment, ["*"])

    async def disaster(self):
        rng = self.rng
        for name in self.topics:
            await self.send(name)
        moments = self.moments[-rng.choice((10, 60, 10_000)) :]
        snapshot, kill = {} if rng.random() < 0.4 else rng.choice(moments), rng.random() < 0.6
        self.steps.append(f"lose all but {len(snapshot)} records, {kill=}")
        await self.lose(snapshot, kill=kill)
        lacks_notes = kill and keys.METADATA_MARKER not in snapshot and rng.random() < 0.3
        # Without the notes, nothing would record such a split, and a repair has to refuse.
        if lacks_notes and not self.has_old_split:
            self.steps.append("without new notes")
            await self.drop_notes(NOT_IN_0_4)
        if rng.random() < 0.5:
            self.steps.append("restart")
            await self.restart_all(journals=rng.random() < 0.7)
        for _ in range(rng.choice((0, 0, 1, 3))):
            self.steps.append("kill a repair")
            await self.repair_once(killed_after_s=rng.uniform(0, 0.8))
        holds = await self.recover()
        await self.check_messages()
        await self.lift(holds)

    # --- checks ---

    async def check_messages(self):
        assert not self._stranger.done(), self._stranger.result() or "a stranger is admitted"
        await super().check()
        async with self.cluster.store() as store:
            await store.run_background()
            log = await store.open_log("ledger")
            found = {one.seq: bytes(one.payload) async for one in log.read()}
        assert self.ledger.items() <= found.items(), "the ledger has lost entries"

    async def check(self):
        await self.check_messages()
        assert await self.admits_strangers() == (bool(self.topics) and not self.is_protected)
        assert set((await self.cluster.modes()).values()) <= {self.mode}, "the mode has changed"
        assert (await self.cluster.ask(GetDefaultRetention())).retention_ms == self.default_ms


def live(scenario, seed=0, **setup):
    """Run ``scenario(history)``. The simulator's Kafka clients, which lack SASL, are logged in."""
    real = KafkaServer.connect

    def connect(server, listener):
        connection = real(server, listener)
        connection.session.principal = INSIDE
        return connection

    async def run(history):
        try:
            await history.append()
            return await scenario(history)
        except BaseException as error:
            error.add_note(f"seed {seed}: {'; '.join(history.steps)}")
            raise

    with patch.object(KafkaServer, "connect", connect):
        return tell(run, seed, kind=History, **setup)


async def random_history(history):
    for _ in range(history.rng.choice((1, 1, 2))):
        for _ in range(history.rng.choice((6, 10, 14))):
            await history.change()
        await history.disaster()
        await history.check()
    await history.append()
    await history.wait()
    await history.restart()
    await history.check()
    assert not (await history.repair_once()).changes, "a healthy store is repaired"


def run_seed(seed):
    level = 8 if seed % 4 == 3 else None
    live(random_history, seed, members=1 + seed % 2, logs=1 + seed % 3 // 2, level=level)


if __name__ == "__main__":
    logging.disable()
    first, count = map(int, sys.argv[1:])
    failed = []
    for number in range(first, first + count):
        try:
            run_seed(number)
        except AssertionError, TimeoutError, Refused, Failed, wp.WoodpeckerError:
            failed.append(number)
            sys.stderr.write(f"seed {number} fails:\n")
            traceback.print_exc(limit=-3)
    sys.exit(f"these seeds fail: {failed}" if failed else 0)
