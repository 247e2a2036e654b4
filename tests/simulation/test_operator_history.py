"""A repair after any history of an operator loses nothing, and opens nothing."""

import asyncio
from unittest.mock import AsyncMock, patch

import pytest
from tests.combinations.stateful.old_metadata import snapshot_of
from tests.seeds import seeds
from tests.simulation.old_service import LONG_S
from tests.simulation.operator_history import NOT_IN_0_4, live, run_seed

import woodpecker as wp
from woodpecker.errors import Corrupt
from woodpecker.log.integrity import option_notes
from woodpecker.streaming.metadata import access
from woodpecker.testing.sim.objects import SimObjectStore
from woodpecker.tools.repair import log_holds, store

MOST_SEEDS = 60


def nothing(*_):
    return asyncio.sleep(0)


# Each has the failures that it must cause, and its mutations.
MUTANTS = {
    "a repair does not wait for journals": (
        # The repair reports success, although the log lacks entries that its journals then show.
        "the journal of a LogStore node shows|used twice|differs",
        [(log_holds, "missing_journals", lambda *_, **__: "")],
    ),
    "lost rules count as open": (
        "a stranger is admitted",
        [(access, "safe_rules", lambda rules, *_, **__: rules)],
    ),
    "an old retention applies": (
        "the ledger has lost entries",
        [(store, "pause_retention", nothing), (option_notes, "_note", nothing)],
    ),
}


@pytest.mark.parametrize("seed", seeds(1, slow=22))
def test_a_random_history_survives_the_loss_of_its_metadata(seed):
    run_seed(seed)


def test_a_log_in_mode_quorum_splits_while_a_trimmed_segment_awaits_its_removal():
    async def scenario(history):
        await history.create("a")
        await asyncio.sleep(20)
        await history.switch_mode()
        await history.send("a")
        await history.split("a")
        assert len(history.town.leaders()) == 2
        await history.check()

    live(scenario)


def test_a_repair_asks_for_the_journals_of_a_closed_segment_instead_of_waiting_forever():
    async def scenario(history):
        await history.create("a")
        # The open segment is then in the bucket, and the one before it only in the journals.
        for _ in range(2):
            await history.switch_mode()
            await asyncio.sleep(1)
            await history.send("a")
        await history.lose(snapshot_of(history.town))
        (problem,) = (await history.repair_once()).problems
        assert "could not be read" in problem
        assert "Start the members" in problem
        # That command would give up entries of the open segment, which the journals do not hold.
        assert "log recover" not in problem
        await history.recover()
        await history.check_messages()

    live(scenario)


@pytest.mark.parametrize("has_other_changes", [False, True])
def test_a_repair_closes_a_segment_whose_end_only_the_lost_metadata_had(has_other_changes):
    async def scenario(history):
        async with history.cluster.store() as store:
            log = await store.create_log("wal", mode="quorum")
            writer = await log.open_writer()
            await writer.append(b"first")
            snapshot = snapshot_of(history.town)
            await writer.append(b"last")
            # The journals learn of the end, but cannot seal, which would reveal the old metadata.
            full = AsyncMock(side_effect=wp.Unavailable("the bucket is full"))
            with patch.multiple(SimObjectStore, create=full, write_stream=full):
                await writer.close()
                await asyncio.sleep(5)
            history.journals._is_over = True
            for node in history.journals.nodes:
                history.journals.kill(node, power=False, down_s=LONG_S)
        if has_other_changes:
            async with (
                history.cluster.store() as store,
                (await store.create_log("new", mode="object")).open_writer() as writer,
            ):
                await writer.append(b"new")
        await history.lose(snapshot)
        await history.restart_all()
        findings = await history.repair_once()
        assert not findings.problems
        assert any("open segment of log 'wal'" in one for one in findings.changes), findings
        async with history.cluster.store() as store:
            entries = (await store.open_log("wal")).read()
            assert [bytes(one.payload) async for one in entries] == [b"first", b"last"]

    live(scenario)


def test_a_repair_refuses_a_split_that_only_the_lost_metadata_has_recorded():
    async def scenario(history):
        await history.create("a")
        await history.create("b")
        await history.split("a")
        await history.send("a")
        await history.send("b")
        await history.upgrade()
        assert history.has_old_split
        await history.lose({})
        await history.drop_notes(NOT_IN_0_4)
        with pytest.raises(AssertionError, match=r"earlier release split .* stays stopped"):
            await history.recover()

    live(scenario, level=8)


def search():
    for seed in range(MOST_SEEDS):
        run_seed(seed)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
@pytest.mark.timeout(600)
def test_a_mutant_is_caught(name, monkeypatch):
    failure, mutations = MUTANTS[name]
    for mutation in mutations:
        monkeypatch.setattr(*mutation)
    with pytest.raises((AssertionError, Corrupt), match=failure):
        search()
