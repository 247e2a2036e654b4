"""Tiny runs of ``bench append``: rows are there, figures fit each other, nothing is left behind."""

import asyncio
import json

import pytest
from typer.testing import CliRunner

from woodpecker.base.host.machine import now
from woodpecker.bench import append, loads
from woodpecker.bench.figures import Slice
from woodpecker.bench.pairs import Plan
from woodpecker.bench.payloads import Payloads, make_pool
from woodpecker.bench.raw_file import RawFile
from woodpecker.bench.raw_object import repeated
from woodpecker.bench.target import make_target, open_target
from woodpecker.cli.main import app
from woodpecker.errors import InvalidRequest

SHORT = Plan(pairs=2, seconds=0.02)


def quiet(_what: str) -> None:
    """Progress nobody looks at."""


@pytest.fixture
async def target(tmp_path):
    async with open_target(str(tmp_path)) as target:
        yield target
    assert list(tmp_path.iterdir()) == []


def test_payloads_differ_and_are_incompressible_in_size():
    pool = make_pool(100, pool_bytes=10_000)
    assert len(set(pool)) == 100
    assert {len(payload) for payload in pool} == {100}
    endless = Payloads(1 << 20, pool_bytes=1)
    assert len(endless.take(5)) == 5
    assert endless.next() != endless.next()


async def test_what_lanes_do_at_once_is_all_counted():
    async def one(lane: int) -> int:
        await asyncio.sleep(0.001 * lane)
        return 10

    done = await repeated(one, 8, 0.05)
    assert done.entries > 8
    assert done.bytes == 10 * done.entries == 10 * len(done.latencies)


@pytest.mark.integration
def test_the_raw_disk_finds_a_method_and_leaves_nothing(tmp_path):
    path = tmp_path / "raw"
    disk = RawFile(path, size_bytes=8 << 20)
    assert "MiB" in disk.choose()
    large, new, small = disk.throughput(0.01), disk.growing(0.01), disk.latency(0.01)
    for blocks in (large, new):
        assert blocks.entries
        assert blocks.bytes >= blocks.entries * (1 << 20)
    assert small.bytes == small.entries * 4096 == len(small.latencies) * 4096
    disk.close()
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
async def test_append_measures_each_size_mode_and_number_in_flight(target):
    wanted = append.AppendPlan(
        plan=SHORT, sizes=(100,), in_flight=(1, 8), rates=(500.0,), background=True
    )
    rows = await append.run(target, wanted, quiet)
    assert [row.name for row in rows[1:]] == [
        "append many 100 B", "append submit 100 B",
        "append await x1 1 KiB", "append await x8 1 KiB", "append 1 KiB at 500/s",
    ]  # fmt: skip
    assert all(row.figures["entries_s"] > 0 for row in rows[1:])
    assert all(row.ratio is not None and row.ratio > 0 for row in rows[1:4])
    assert "p999_ms" in rows[4].figures


async def test_an_open_loop_sends_what_was_due_whatever_the_answers_take(target):
    async with target.connect() as client:
        log = await client.create_log("x")
        async with await log.open_writer() as writer:
            for number, send in enumerate([loads.submitting(writer), loads.appending(writer)]):
                done = await loads.at_rate(send, Payloads(10, pool_bytes=100), 0.2, rate=200.0)
                assert done.entries == len(done.latencies) == 40
                assert writer.visible == 40 * (number + 1)


async def test_an_open_loop_counts_from_the_moment_an_entry_was_due():
    """A pause of the system is felt by all that would have come meanwhile."""

    payloads = Payloads(10, pool_bytes=100)
    begin = now()

    class Stopped:
        async def append(self, _payload):
            await asyncio.sleep(max(0.0, begin + 0.1 - now()))

        async def append_many(self, _payloads):
            """Not asked for."""

    done = await loads.at_rate(loads.appending(Stopped()), payloads, 0.1, rate=1000.0)
    assert len(done.latencies) == 100
    middle = sorted(done.latencies)[50]
    assert 0.03 < middle < now() - begin


async def test_an_open_loop_whose_system_fails_says_so():
    class Broken:
        async def append(self, _payload):
            raise OSError("broken")

        async def append_many(self, _payloads):
            """Not asked for."""

    with pytest.raises(OSError, match="broken"):
        await loads.at_rate(loads.appending(Broken()), Payloads(10), 5, rate=100.0)


@pytest.mark.deep
@pytest.mark.parametrize("load", [loads.many, loads.submit])
async def test_what_a_load_counts_is_in_the_log(target, load):
    async with target.connect() as client:
        log = await client.create_log("x")
        async with await log.open_writer() as writer:
            done: Slice = await load(writer, Payloads(2_000), 0.05)
            assert done.entries == writer.visible
            assert done.bytes == 2_000 * done.entries


@pytest.mark.parametrize("url", ["memory://x", "wp://host:1"])
def test_only_directories_and_buckets_are_measured(url):
    with pytest.raises(InvalidRequest, match="directories and buckets"):
        make_target(url)


@pytest.mark.integration
async def test_a_ladder_of_rates_is_made_from_what_goes_in(target):
    wanted = append.AppendPlan(
        plan=SHORT, sizes=(), in_flight=(), is_ladder=True, in_flight_bytes=100
    )
    rows = (await append.run(target, wanted, quiet))[1:]
    asked = [row.figures["asked_s"] for row in rows]
    assert asked == sorted(asked)
    assert len(asked) == len(append.LADDER)


@pytest.mark.slow
def test_the_command_writes_json_compares_and_draws(tmp_path):
    old, plot = tmp_path / "old.json", tmp_path / "plot.svg"
    arguments = ["bench", "append", "--store", str(tmp_path), "--pairs", "1", "--seconds", "0.05"]
    arguments += ["--rate", "100", "--rate", "1000"]
    first = CliRunner().invoke(app, [*arguments, "--json", str(old), "--plot", str(plot)])
    assert first.exit_code == 0, first.output
    assert "append 1 KiB at 1,000/s" in first.stdout
    assert json.loads(old.read_text())["command"] == "append"
    assert plot.read_text().count("<circle") == 6
    second = CliRunner().invoke(app, [*arguments, "--compare", str(old), "--json", "-"])
    assert second.exit_code == 0, second.output
    assert json.loads(second.stdout)["rows"]
    assert "p50_ms" in second.stderr


@pytest.mark.integration
@pytest.mark.parametrize(
    "arguments",
    [
        ["append", "--mode", "slow"],
        ["append", "--server", "none"],
        ["append", "--compare", "none.json"],
        ["append", "--plot", "/none/x.svg"],
        ["append", "--json", "/none/x.json"],
    ],
)
def test_mistakes_are_refused(tmp_path, arguments):
    command = ["bench", arguments[0], "--store", str(tmp_path), *arguments[1:]]
    assert CliRunner().invoke(app, command).exit_code == 3
