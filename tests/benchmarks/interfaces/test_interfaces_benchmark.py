"""The benchmark of all interfaces runs. It checks itself that the messages of each case arrive."""

import re
import subprocess
import sys

import pytest
from benchmarks.interfaces import matrix, targets
from benchmarks.interfaces.cases import ASK, Case, Cost
from benchmarks.interfaces.client import WAYS
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT


def measured(*arguments):
    argv = [sys.executable, "-m", "benchmarks.interfaces", "--scale", "0.002", *arguments]
    done = subprocess.run(
        TIED.command(argv), cwd=ROOT, capture_output=True, text=True, env=clean_env(), check=False
    )
    assert "Traceback" not in done.stderr, done.stderr
    # The verdicts depend on the machine.
    assert done.returncode == bool(re.search("^(MISSED|GAP)", done.stdout, re.MULTILINE))
    return done.stdout


def ways_in(output):
    return set(re.findall(r"^(?:GAP  |slow |     )(\S.*?) +\d+\.\d ", output, re.MULTILINE))


def test_a_way_is_marked_if_it_costs_more_than_five_times_the_cheapest(capsys):
    costs = {
        "submit": Cost(1, 9, 2, 100),
        "send in 200 tasks": Cost(1, 20, 1, 100),
        "transactions": Cost(99, 5, 5, 100),
        "send_many": Cost(3, 1, 1, 100),
    }
    assert matrix.report("write", costs) == 1
    lines = capsys.readouterr().out.splitlines()[2:]
    assert [line[:9] for line in lines] == ["     send", "     tran", "GAP  subm", "slow send"]
    assert lines[-1].endswith(WAYS["send in 200 tasks"].reason)


def test_a_command_is_not_the_sibling_that_others_are_held_to():
    costs = {"woodpecker read": Cost(0, 0, 0, 100), "read": Cost(1, 1, 0, 100)}
    assert matrix.report("read", costs) == 0


async def test_ways_on_both_sides_of_the_bound_get_the_median_of_all_rounds():
    runs = {
        "send_many": [1, 3, 2],
        "transactions": [2],
        "submit": [4, 20, 30],
        "blocking submit": [20, 4, 5],
        "send in 200 tasks": [50],
        "woodpecker produce": [0, 7, 6],
    }

    async def measure(case, count, *_):
        return Cost(0, runs[case.way].pop(0), 0, count)

    costs = await matrix.medians(measure, [Case(name) for name in runs], 100, 3)
    assert [cost.cpu for cost in costs.values()] == [2, 2, 20, 5, 50, 6]
    assert not any(runs.values())


@pytest.mark.integration
def test_some_ways_of_each_job():
    names = {"submit", "send", "HTTP GET", "librdkafka consume", "blocking take", "read"}
    shapes = "180,properties,2", "180,bare,0"
    assert (
        ways_in(
            measured(
                "--all", "--rounds", "1", "--ways", f"^({'|'.join(names)})$", "--shapes", *shapes
            )
        )
        == names
    )


@pytest.mark.slow
def test_every_way():
    shapes = "180,keys,2", "180,bare,1", "1000,bare,0"
    siblings = {name for name, way in WAYS.items() if way.job != ASK}
    assert ways_in(measured("--all", "--rounds", "1", "--shapes", *shapes)) == siblings


@pytest.mark.slow
def test_the_targets_beside_a_release():
    output = measured("--rounds", "1")
    assert re.findall(r"^(?:ok    |MISSED) ([\w-]+):", output, re.MULTILINE) == list(
        targets.TARGETS
    )
