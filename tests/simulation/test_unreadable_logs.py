"""Commands outwait an outage while they fold a log, and a member lets another one try."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import pytest
from tests.combinations.stateful.cluster import Cluster
from tests.combinations.stateful.old_metadata import snapshot_of
from tests.combinations.stateful.trial import Setup
from tests.simulation.old_service import LONG_S
from tests.simulation.operator_history import live

import woodpecker as wp
from woodpecker.cli.channel.verify import _verify
from woodpecker.log.read import written
from woodpecker.log.read.reader_walk import Walk
from woodpecker.log.read.retry_budget import Stall
from woodpecker.streaming.node import owner
from woodpecker.testing.sim.weather import Fault

OUTAGE_S = 400
BUCKET, METADATA = 0, 1


@contextmanager
def once_a_command_folds(strike):
    """Call ``strike`` when a command has begun to read a written range."""
    begin, pending = Walk._begin, [strike]

    async def begin_and_strike(walk):
        await begin(walk)
        if pending and walk._stall._patience is written.OF_A_COMMAND:
            pending.pop()()

    with patch.object(Walk, "_begin", begin_and_strike):
        yield
    assert not pending, "the command has folded nothing"


def cut_off(town, command, server, fault):
    """Begin an outage for the newest process of a command."""
    line = [one for name, one in town.machines.items() if name.startswith(command)][-1].lines[
        server
    ]
    line.harm = lambda *_: fault
    town.loop.call_later(OUTAGE_S, setattr, line, "harm", None)


async def leave_a_closed_segment_in_the_journals(history):
    """The open segment is in the bucket, so a takeover needs no journal."""
    for _ in range(2):
        await history.switch_mode()
        await asyncio.sleep(1)
        await history.send("a")


def stop_journals(history):
    history.journals._is_over = True
    for node in history.journals.nodes:
        history.journals.kill(node, power=False, down_s=LONG_S)


async def verify(history):
    async with history.cluster.store() as store:
        return await _verify(store, "a")


async def through_an_outage(history, command, directory, server, fault):
    cluster, now = history.cluster, history.town.loop.time
    await history.create("a")
    await history.wait()
    await history.send("a")
    await cluster.kill()
    if command == "restore":
        await cluster.back_up(directory)
        cluster = Cluster(Setup(), "new")
    elif command == "repair":
        await history.lose(snapshot_of(history.town))
    run = {
        "backup": lambda: cluster.back_up(directory),
        "restore": lambda: cluster.restore(directory),
        "repair": history.repair_once,
        "tool": lambda: verify(history),
    }[command]
    began_s = now()
    with once_a_command_folds(lambda: cut_off(cluster.town, command, server, fault)):
        result = await run()
    assert now() - began_s > OUTAGE_S
    if command == "repair":
        assert not result.problems
    elif command == "tool":
        assert result["messages"] == 2
    else:
        if command == "backup":
            await (cluster := Cluster(Setup(), "new")).restore(directory)
        await cluster.start()
        async with await cluster.connect() as client:
            channel = await client.open_channel("a")
            assert len([one async for one in channel.consume(end="tail")]) == 4


@pytest.mark.parametrize(("server", "fault"), [(BUCKET, Fault.REFUSING), (METADATA, Fault.SILENT)])
@pytest.mark.parametrize(
    "command", ["backup", "restore", "repair", pytest.param("tool", id="channel verify")]
)
def test_a_command_outwaits_an_outage(command, server, fault, tmp_path):
    live(lambda history: through_an_outage(history, command, tmp_path / "backup", server, fault))


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("backup", "start the members, and back up again"),
        ("channel verify", "for 120 s, because its journals do not respond"),
    ],
)
def test_silent_journals_end_a_command(command, text, tmp_path):
    """The repair has its test in ``test_operator_history.py``, and a restore reads no journal."""

    async def scenario(history):
        await history.create("a")
        await history.wait()
        await history.switch_mode()
        await history.wait()
        await history.send("a")
        await history.send("a")
        await history.cluster.kill()
        with (
            once_a_command_folds(lambda: stop_journals(history)),
            pytest.raises(wp.Unavailable, match=text),
        ):
            await (
                history.cluster.back_up(tmp_path / "backup")
                if command == "backup"
                else verify(history)
            )

    live(scenario)


async def open_without_the_journals(history):
    """Restart the members while the first one to open the log cannot reach any journal."""
    town, cluster, cut = history.town, history.cluster, []
    await history.create("a")
    await leave_a_closed_segment_in_the_journals(history)
    await cluster.kill()
    fold_rest = owner.fold_rest

    async def cut_and_fold(log, *arguments, **options):
        if not cut:
            cut.append(
                next(one for one in town.machines.values() if one.runtime is log._env.runtime)
            )
            for node in history.journals.nodes:
                town.network.cut(cut[0].name, node.name)
        await fold_rest(log, *arguments, **options)

    reasons = set()
    # Once a journal has sealed the segment, everybody could read it.
    with (
        patch.object(owner, "fold_rest", cut_and_fold),
        patch(
            "woodpecker.log.journal.maintenance.NodeMaintenance._seal", lambda *_: asyncio.sleep(1)
        ),
    ):
        cluster.launch()
        for _ in range(90):
            await asyncio.sleep(1)
            for side in town.sides.values():
                reasons |= {one.status.reason for one in side.member.node.owners.values()}
    assert [machine is cut[0] for machine, _ in town.leaders()] == [False], "nobody else has tried"
    assert any("its journals do not respond" in one for one in reasons)
    await history.check()


def test_a_member_that_cannot_read_its_log_says_why_and_lets_another_try():
    live(open_without_the_journals, members=2)


def test_a_member_that_waits_instead_holds_the_log_up(monkeypatch):
    monkeypatch.setattr(owner, "_REPLAYING", None)
    with pytest.raises(AssertionError, match="nobody else has tried"):
        live(open_without_the_journals, members=2)


def test_a_command_that_counts_an_outage_fails(monkeypatch, tmp_path):
    failed = Stall.failed
    monkeypatch.setattr(Stall, "failed", lambda *given, **_: failed(*given, is_outage=False))
    with pytest.raises(wp.Unavailable, match="its store fails"):
        live(lambda history: through_an_outage(history, "tool", tmp_path, BUCKET, Fault.REFUSING))
