"""A fault run that has proved nothing fails, and a failure says how to repeat it."""

import itertools
import re
import shlex
import time
from collections import Counter
from importlib import import_module

import pytest
from tests.faults.__main__ import MODULES
from tests.kit.faults.__main__ import main
from tests.kit.rig import command
from tests.kit.rig.cluster import WORK, Cluster
from tests.kit.rig.load import Load
from tests.kit.rig.plan import ALL
from tests.kit.rig.report import Report
from tests.kit.rig.run import Run
from tests.seeds import ROOT


async def broken(directory, scenario, *, is_heavy=False):
    run = Run(directory, Report(title="", seed=1, command=""))
    run.patience_s, run.is_heavy = 0, is_heavy
    return [str(one) for one in (await run.play(scenario)).violations]


async def strike(run):
    async with run.fault("kill"):
        pass


async def idle(run):
    (run.directory / "history").touch()


async def test_a_run_needs_a_fault(tmp_path):
    assert await broken(tmp_path, strike) == []
    assert await broken(tmp_path, idle) == ["no fault: a fault happens"]


@pytest.mark.parametrize("stalled", [None, *WORK])
async def test_a_heavy_run_needs_each_kind_of_work_to_continue(tmp_path, stalled):
    ticks = itertools.count()

    async def work():
        return Counter({(kind, 1): 5 if kind == stalled else next(ticks) for kind in WORK})

    async def scenario(run):
        Cluster(run).work = work
        await strike(run)

    found = await broken(tmp_path, scenario, is_heavy=True)
    assert [stalled in text for text in found] == ([True] if stalled else [])


async def test_a_heavy_run_must_wait_for_that_work(tmp_path):
    async def scenario(run):
        run.struck("kill")

    [found] = await broken(tmp_path, scenario, is_heavy=True)
    assert found.startswith("no work")


@pytest.mark.parametrize("moments_s", [[], [-100], [100], [-100, 100]])
async def test_clients_must_make_progress_before_and_after_the_fault(tmp_path, moments_s):
    async def scenario(run):
        load = Load(run, [], [])
        load.progressed_s, load.is_finished = [time.monotonic() + one for one in moments_s], True
        await strike(run)

    assert bool(await broken(tmp_path, scenario)) == (len(moments_s) < 2)


async def test_a_load_can_follow_one_that_the_scenario_has_discarded(tmp_path):
    async def scenario(run):
        for _ in range(2):
            run.loads.remove(Load(run, [], []))
        await strike(run)

    assert await broken(tmp_path, scenario) == []


async def test_one_stuck_partition_is_no_progress(tmp_path):
    async def scenario(run):
        load, now_s = Load(run, [], [], clients=["native"], partitions=2), time.monotonic()
        load.history.note("progress", "native", "0", now_s + 100, now_s + 101)
        load.history.note("progress", "native", "1", now_s - 1, now_s + 101)
        assert not load.behind(now_s - 2)
        await load.progress()

    assert await broken(tmp_path, scenario) == [
        "progress: after 0 s, clients are stuck: ['native']"
    ]


def test_a_failure_keeps_its_files_and_prints_its_command(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(command, "SCENARIOS", {})
    for function in (strike, idle):
        command.scenario(has_cluster=False)(function)
    assert main(["strike", "--directory", str(tmp_path)]) == 0
    assert not any(tmp_path.iterdir())
    words = ["idle", "--directory", str(tmp_path)]
    assert main(words) == 1
    assert any(tmp_path.glob("*/history"))
    again = f"again: python -m tests.kit.faults {shlex.join(words)} --seed "
    assert again in capsys.readouterr().out


def test_a_wrong_option_shows_the_options_of_its_scenario(capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["crash", "--strikes", "1"])
    assert "[--kills KILLS]" in capsys.readouterr().err


@pytest.mark.parametrize("absent", [None, "transactions", "native", "queue", "compacted"])
def test_a_scenario_on_a_cluster_needs_every_kind_of_client(tmp_path, monkeypatch, capsys, absent):
    monkeypatch.setattr(command, "SCENARIOS", {})

    @command.scenario()
    async def partial(run):
        load = Load(run, ["unused"], [], clients=[one for one in ALL if one != absent])
        load.progressed_s, load.is_finished = [0, float("inf")], True
        await strike(run)

    assert main(["partial", "--directory", str(tmp_path)]) == bool(absent)
    assert (f"has the clients ['{absent}']" in capsys.readouterr().out) == bool(absent)


KINDS_OF_FAULT = [
    *("crash", "transactions", "power-server", "split", "scaling", "rolling-upgrade"),
    *("sick-member", "broken-links", "bad-disk", "lost-bucket", "clock-jump", "nfs"),
]


@pytest.mark.deep
def test_every_kind_of_fault_has_such_a_scenario_and_a_test_that_plays_it():
    for module in MODULES:
        import_module(module)
    texts = (file.read_text() for file in (ROOT / "tests/faults").rglob("test_*.py"))
    played = {one for text in texts if "play(" in text for one in re.findall(r'"([\w-]+)', text)}
    for name in KINDS_OF_FAULT:
        assert command.SCENARIOS[name].has_cluster, name
        assert name.removeprefix("power-") in played


RELEASED = """kill --store quorum --members --kills 1 --nodes 4 --only 'handed over'
node-loss --seconds 0.5 --rate 0.5
partition --members --minutes 0.5
fight --store object --seconds 0.5
paused --store directory --times 1
outage --of etcd --times 1
exit --store file --times 1
streaming --members --strikes 1 --channels 1 --loaded 1
kafka --partitions 1 --connections 1
members --kills 1 --every 0.5 --etcd
transactions --strikes 1
archive --kills 1 --mode file
queues --seconds 0.5 --workers 3 --ordered key --kafka-jars jars"""


def test_the_released_command_lines_are_accepted_and_listed(capsys):
    assert main([]) == 0
    listed, parser = capsys.readouterr().out, command._parser("faults")
    for line in RELEASED.splitlines():
        options = parser.parse_args(shlex.split(f"{line} --seed 1 --directory here --keep"))
        assert f"    {options.run}" in listed
