"""A log stays closed after a loss of the metadata, until its journals have answered [C582]."""

import asyncio
import random
import re
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.kit.sim.fleet import Fleet
from tests.kit.sim.world import World
from tests.older_stores import use_older_marker

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.formats import notes
from woodpecker.log.integrity.notes import write_note
from woodpecker.log.integrity.noting import note_store
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.sim.weather import Weather
from woodpecker.tools.repair import log_holds
from woodpecker.tools.repair.store import apply_repair, plan_repair

FOREVER_S = 1e6


class Site:
    def __init__(self, world):
        self.world = world
        # The usual witness requires that manifests only advance.
        world.witness.after_put = lambda *_: None
        self.fleet = Fleet(world, random.Random(0), lambda: (Weather(), Weather()))

    @asynccontextmanager
    async def client(self):
        machine = self.world.machine(f"c{len(self.world.machines)}", Weather(), Weather())
        async with machine.client(background=False) as client:
            yield client

    async def write(self, *modes):
        """Write an entry in each mode, and kill the writer. Return the holders of its segment."""
        machine = self.world.machine(f"c{len(self.world.machines)}", Weather(), Weather())

        async def work():
            client = await machine.client(background=False).open()
            log = await client.create_log("a", mode=modes[0], exist_ok=True)
            for mode in modes:
                await log.alter(mode=mode)
                await (await log.open_writer()).append(mode.encode())
            await asyncio.Event().wait()

        machine.task = machine.process.start(work(), "writer")
        await asyncio.sleep(10)
        machine.kill()
        async with self.client() as client:
            ensemble = (await client.environment.catalog.read("a")).open_segment.ensemble
        return {one.node for one in ensemble.members} if ensemble else set()

    async def stop_journals(self):
        for node in self.fleet.nodes:
            self.fleet.kill(node, power=False, down_s=FOREVER_S)
        await asyncio.sleep(1)

    async def start_journals(self, but=()):
        for node in self.fleet.nodes:
            if node.name not in but:
                self.fleet._begin(node)
        await asyncio.sleep(30)

    async def put_back(self, old=()):
        store = self.world.records
        for record in await store.list("meta/"):
            await store.remove(record.key, expect=record.version)
        for record in old:
            await store.put(record.key, record.value, expect=None)
        await asyncio.sleep(30)

    async def forget_new_notes(self, kinds="options|journals"):
        """Leave only the notes of an older version, by default those of 0.4.0."""
        async with self.client() as client:
            objects = client.environment.adapters.objects("")
            found = [one.key async for page in objects.list("") for one in page]
            await objects.delete([key for key in found if re.search(kinds, key)])
            if "journals" in kinds:
                await use_older_marker(objects)

    async def repair(self, **options):
        """Return the kinds of the holds that remain."""
        env = self.operator.environment
        self.findings = findings = await apply_repair(env, await plan_repair(env, **options))
        kinds = [hold.kind for hold in findings.holds]
        assert bool(findings.problems) == ("journals" in kinds), findings
        return kinds

    async def read(self):
        async with self.client() as client:
            log = await client.create_log("a", exist_ok=True)
            entries = [bytes(one.payload).decode() async for one in log.read()]
            return (await log.describe()).options.mode, entries


def play(story, *args, journals=3):
    async def run(site):
        # A simulated client cannot open empty metadata, so the repairs use this one.
        async with site.client() as site.operator:
            site.fleet.start(journals)
            try:
                await site.fleet.wait_up()
                await story(site, *args)
            finally:
                await site.fleet.end()

    with simulated_loop(random.Random(0)) as loop:
        loop.run_until_complete(run(Site(World(loop, 0))))


async def two_repairs(site, modes, is_older=False):
    await site.write(*modes)
    await site.stop_journals()
    if is_older:
        await site.forget_new_notes()
    await site.put_back()
    for down in ({"n2", "n3"}, {"n3"}):
        assert await site.repair() == ["journals"]
        await site.start_journals(but=down)
        with pytest.raises(StaleMetadata, match="closed until its journals"):
            await site.read()
    assert await site.repair(journals=3 if is_older else None) == []
    assert await site.read() == (modes[-1], modes)
    async with site.client() as client:
        assert not (await plan_repair(client.environment)).findings.changes


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize(
    "modes", ["quorum", "object quorum", "quorum object", "object quorum object quorum"]
)
def test_a_log_returns_with_all_entries_and_its_last_mode(modes, is_older):
    play(two_repairs, modes.split(), is_older)


def test_entries_are_lost_if_a_repair_does_not_wait(monkeypatch):
    async def story(site):
        await site.write("object", "quorum")
        await site.stop_journals()
        await site.put_back()
        await site.repair()
        assert await site.read() == ("quorum", ["object"])

    monkeypatch.setattr(log_holds, "missing_journals", lambda *_, **__: "")
    play(story)


def test_other_journals_cannot_answer_for_those_with_the_entries():
    async def story(site):
        holders = await site.write("object", "quorum")
        await site.stop_journals()
        await site.put_back()
        await site.repair()
        await site.start_journals(but=holders)
        assert await site.repair() == ["journals"]
        await site.start_journals()
        assert await site.repair() == []
        assert await site.read() == ("quorum", ["object", "quorum"])

    play(story, journals=6)


def test_dead_journals_are_given_up_only_after_they_could_have_started():
    async def story(site):
        await site.write("object", "quorum")
        await site.stop_journals()
        await site.put_back()
        assert await site.repair(accept_loss=True) == ["journals"]
        assert await site.repair(accept_loss=True) == []
        assert await site.read() == ("quorum", ["object"])
        async with site.client() as client:
            (loss,) = (await client.environment.catalog.read("a")).losses
        assert "n1, n2, n3" in loss.reason
        [warning] = site.findings.warnings
        assert re.search(r"may lose acknowledged entries.* n1, n2, n3", warning)
        await site.start_journals()
        assert await site.repair() == []
        assert (await site.read())[1] == ["object", "quorum"]
        (loss,) = (await site.operator.environment.catalog.read("a")).losses
        assert loss.reason.startswith("a later repair has recovered seqs 1 to 1")

    play(story)


def test_running_journals_register_again():
    async def story(site):
        await site.write("object", "quorum")
        await site.put_back()
        assert await site.repair() == ["journals"]
        await asyncio.sleep(30)
        assert await site.repair() == []
        assert await site.read() == ("quorum", ["object", "quorum"])
        assert [node.lives for node in site.fleet.nodes] == [1, 1, 1]

    play(story)


def test_a_creation_that_lost_a_race_does_not_take_the_name():
    async def story(site):
        async with site.client() as client:
            await client.create_log("a", mode="quorum")
            loser = replace(await client.environment.catalog.read("a"), log_id="0" * 32)
            await write_note(client.environment, notes.name_prefix("a") + loser.log_id, loser)
        await two_repairs(site, ["quorum"])

    play(story)


@pytest.mark.parametrize("before", [[], ["object"]])
def test_a_snapshot_is_not_used_while_silent_journals_may_contradict_it(before):
    async def story(site):
        if before:
            await site.write(*before)
        old = await site.world.records.list("meta/")
        await site.write("quorum")
        await site.stop_journals()
        await site.forget_new_notes()
        await site.put_back(old)
        with pytest.raises(Unavailable, match="too few journals"):
            await site.read()
        await site.start_journals()
        assert await site.repair(journals=3) == []
        assert await site.read() == ("quorum", [*before, "quorum"])

    play(story)


def test_a_repair_closes_nothing_while_journals_are_merely_down():
    async def story(site):
        await site.write("quorum")
        await site.stop_journals()
        async with site.client() as client:
            findings = await apply_repair(client.environment, await plan_repair(client.environment))
        assert findings.problems and not (findings.changes or findings.holds)

    play(story)


@pytest.mark.parametrize("modes", [["quorum", "quorum"], ["object", "quorum"]])
def test_a_log_without_any_note_gets_the_entries_of_its_journals(modes):
    async def story(site):
        await site.write(*modes)
        await site.operator.run_background()
        await site.stop_journals()
        await site.forget_new_notes("note-|names|journals")
        await site.put_back()
        # Until it can be read, it may also be the log of a service that had users.
        assert await site.repair() == ["journals", "logins"]
        await site.start_journals()
        assert await site.repair(journals=3) == ["logins"]
        async with site.client() as client:
            log = await client.open_log(*await client.list_logs())
            assert [bytes(one.payload).decode() async for one in log.read()] == modes

    play(story)


def test_a_closed_log_keeps_a_trim_that_only_the_note_of_its_name_shows():
    async def story(site):
        await site.write("object", "quorum")
        await (await site.operator.open_log("a")).trim(1)
        await site.forget_new_notes("names|note-")
        await note_store(site.operator.environment)
        await site.stop_journals()
        await site.put_back()
        assert await site.repair() == ["journals"]
        await site.start_journals()
        assert await site.repair() == []
        assert await site.read() == ("quorum", ["quorum"])

    play(story)


def test_a_snapshot_of_a_log_without_any_note_waits_for_the_journals_that_it_lists():
    async def story(site):
        await site.write("object")
        old = await site.world.records.list("meta/")
        await site.write("object", "quorum")
        await site.stop_journals()
        await site.forget_new_notes("note-|names|journals")
        await site.put_back(old)
        assert await site.repair() == ["journals"]
        await site.start_journals()
        assert await site.repair(journals=3) == []
        assert await site.read() == ("quorum", ["object", "object", "quorum"])

    play(story)


@pytest.mark.parametrize("snapshot", ["none", "without journals", "with the other journals"])
def test_the_operator_counts_the_journals_that_an_older_version_did_not_note(snapshot):
    async def story(site):
        await site.write("object")
        old = await site.world.records.list("meta/")
        holders = await site.write("object", "quorum")
        await site.stop_journals()
        if snapshot == "none":
            await site.forget_new_notes()
            await site.put_back()
        else:
            await site.forget_new_notes("note-|names|journals")
            later = "|".join(holders) if snapshot == "with the other journals" else ""
            await site.put_back(one for one in old if not re.search(f"nodes/!?({later})", one.key))
        assert await site.repair() == ["journals"]
        await site.start_journals(but=holders)
        assert await site.repair() == ["journals"]
        assert site.findings.holds[0].command == "woodpecker repair --yes --journals COUNT"
        assert await site.repair(journals=6) == ["journals"]
        with pytest.raises(InvalidRequest, match="at least 3"):
            await site.repair(journals=0)
        with pytest.raises(StaleMetadata):
            await note_store(site.operator.environment)
        await site.start_journals()
        assert await site.repair(journals=6) == []
        assert await site.read() == ("quorum", ["object", "object", "quorum"])
        assert not (await site.operator.environment.catalog.read("a")).losses
        assert (await log_holds.Journals.load(site.operator.environment)).are_all_noted

    play(story, journals=6)


def test_an_upgraded_store_needs_no_count():
    async def story(site):
        await site.forget_new_notes()
        await note_store(site.operator.environment)
        await two_repairs(site, ["quorum"])

    play(story)


def test_a_store_without_notes_or_journals_returns_in_one_repair_with_a_count_of_zero():
    async def story(site):
        await site.write("object")
        await site.stop_journals()
        await site.forget_new_notes("note-|names|journals")
        await site.put_back()
        assert await site.repair(journals=0) == []
        assert len(await site.operator.list_logs()) == 1

    play(story)


def test_a_log_that_went_on_in_dead_journals_is_opened_only_by_accepting_the_loss():
    async def story(site):
        await site.write("object")
        old = await site.world.records.list("meta/")
        await site.write("quorum")
        await site.stop_journals()
        await site.forget_new_notes("options")
        await site.put_back(old)
        findings = (await plan_repair(site.operator.environment)).findings
        assert findings.problems and not findings.changes
        assert await site.repair(accept_loss=True) == []
        assert await site.read() == ("quorum", ["object"])
        assert (await site.operator.environment.catalog.read("a")).losses

    play(story)


def test_accepting_a_loss_changes_no_current_log_whose_journals_are_merely_down():
    async def story(site):
        await site.write("quorum")
        await site.stop_journals()
        assert await site.repair(accept_loss=True) == []
        assert site.findings.unknown and not site.findings.changes
        await site.start_journals()
        assert await site.read() == ("quorum", ["quorum"])

    play(story)


def test_a_current_store_of_an_older_version_is_only_told_to_count_its_journals():
    async def story(site):
        await site.write("quorum")
        await site.forget_new_notes()
        assert await site.repair() == []
        (unknown,) = site.findings.unknown
        assert "--journals COUNT" in unknown and not site.findings.changes

    play(story)


def test_an_open_segment_that_cannot_be_fenced_needs_consent():
    async def story(site):
        await site.write("object", "quorum")
        old = await site.world.records.list("meta/")
        await (await site.operator.open_log("a")).alter(linger_ms=1)
        await site.stop_journals()
        await site.put_back(old)
        assert await site.repair() == ["journals"]
        assert await site.repair(accept_loss=True) == []
        assert await site.read() == ("quorum", ["object"])
        # One warning is about the silent journals, and one about the writer that may still run.
        assert len(site.findings.warnings) == 2

    play(story)


@pytest.mark.parametrize("has_notes", [False, True])
def test_segments_that_the_journals_have_released_are_not_taken_for_empty(has_notes):
    async def story(site):
        await site.write("object")
        old = await site.world.records.list("meta/")
        await site.write("quorum")
        log = await site.operator.open_log("a")
        await log.recover()
        await log.trim(2)
        await site.operator.run_background()
        await asyncio.sleep(30)
        if not has_notes:
            await site.forget_new_notes("note-|names")
        await site.put_back(old)
        env = site.operator.environment
        findings = await apply_repair(env, await plan_repair(env))
        assert bool(findings.problems) != has_notes
        if has_notes:
            assert await log.tail() == 2
        else:
            assert "from segment 0 on" in str((await plan_repair(env, accept_loss=True)).findings)

    play(story)
