"""The parts that run other programs of ``benchmarks``, and take their figures."""

import os
import re
from dataclasses import dataclass
from functools import partial

from benchmarks.conditions import __main__ as conditions
from benchmarks.figures.results import Failed
from benchmarks.interfaces import matrix
from benchmarks.interfaces.cases import READ, WORK, WRITE, WRITE_EACH, Case, Shape
from benchmarks.interfaces.rig import SOURCE, measuring
from benchmarks.lasting import catch_up
from benchmarks.lasting.bucket import KEYS

from woodpecker.bench.stopping import run_benchmark

STATE_MB = 1_000
# A command's start is spread over more messages. Deducting it instead could leave only noise.
COMMAND_FACTOR = 4
CHANNEL, LOG = Shape(), Shape(extras="bare", partitions=0)
# For each job, the ways of benchmarks.interfaces that the manual shows, and what it calls them.
WAYS = {
    WRITE: {
        Case("send_many"): "`send_many`",
        Case("submit"): "`submit`",
        Case("blocking submit"): "Blocking `submit`",
        Case("send in 200 tasks"): "`send` in 200 tasks",
        Case("librdkafka produce"): "librdkafka",
        Case("woodpecker produce --key-from"): "`woodpecker produce`",
        Case("append_many", LOG): "A plain log's `append_many`",
        Case("ready and submit to a log", LOG): "A plain log's `submit`",
    },
    WRITE_EACH: {
        Case("send"): "`send`",
        Case("blocking send"): "Blocking `send`",
        Case("librdkafka produce and flush"): "librdkafka",
        Case("HTTP POST"): "The HTTP API",
        Case("append", LOG): "A plain log's `append`",
    },
    READ: {
        Case("consume_batches"): "`consume_batches`",
        Case("consume"): "`consume`",
        Case("blocking consume"): "Blocking `consume`",
        Case("replica"): "A replica",
        Case("subscription"): "A subscription that acknowledges each message",
        Case("blocking subscription"): "The same, blocking",
        Case("librdkafka consume"): "librdkafka, of native messages",
        Case("librdkafka consume after librdkafka"): "librdkafka, of Kafka's messages",
        Case("HTTP GET"): "The HTTP API",
        Case("woodpecker consume"): "`woodpecker consume`",
        Case("read_batches", LOG): "A plain log's `read_batches`",
        Case("read", LOG): "A plain log's `read`",
    },
    WORK: {
        Case("take"): "`take`",
        Case("run"): "`run`",
        Case("blocking loop over jobs"): "A blocking loop over the jobs",
        Case("librdkafka share consumer"): "librdkafka's share consumer",
    },
}


@dataclass(frozen=True)
class Program:
    """Runs of ``work(size)``. Each takes about ``run_s`` on two cores, and returns its figures."""

    work: object
    size: int
    run_s: float
    rounds: int = 3

    @property
    def takes_s(self):
        return self.rounds * self.run_s

    def settings(self, scale):
        return {"size": max(1, round(self.size * scale))}

    def measure(self, scale):
        rounds = range(self.rounds if scale >= 1 else 1)
        return {"runs": [self.work(**self.settings(scale)) for _ in rounds], "notes": []}


def key_of(*names):
    """Returns the name of a figure, in a form that a template can use."""
    return re.sub(r"\W+", "_", " ".join(names).lower())


def catching_up(size):
    os.environ.update(KEYS)
    figures = catch_up.run_once(catch_up.parse([f"--mb={size}"]), None)
    return {key_of(name): value for name, value in figures.items()}


def snapshots(case, size):
    # It imports rocksdict, which the fast tests lack.
    from benchmarks.snapshots import __main__ as benchmark

    def keep(row, step):
        figures.update({key_of(step, name): value for name, value in row.figures.items()})

    figures = {}
    benchmark.run(benchmark.parse(["bucket", f"--case={case}", f"--state-mb={size}"]), keep)
    return figures


def conditional(rows, size):
    """``size`` is a percentage of the benchmark's own lengths, and it takes its own medians."""
    options = conditions.parse(["--rows", *rows])
    options.seconds *= size / 100
    options.increments = max(1, options.increments * size // 100)
    bench = conditions.Bench(options)
    # A missed target is a figure like any other, and a wrong result raises an error.
    run_benchmark(conditions.measure(bench))
    if "swaps" in rows and "nats_swaps_s" not in bench.figures:
        raise Failed("it needs nats-py, and the server that `.ci/get-servers nats-server` builds")
    return bench.figures


def interfaces(size):
    def most(job, case):
        if job == WRITE_EACH:
            return max(1, matrix.LONE_MESSAGES * size // matrix.MESSAGES)
        return size * COMMAND_FACTOR if case.way.startswith("woodpecker ") else size

    async def measure_all():
        async with measuring(SOURCE, None) as measure:
            return {
                case.way: await measure(case, most(job, case), matrix.LIMIT_S)
                for job, cases in WAYS.items()
                for case in cases
            }

    return {
        key_of(way, name): value
        for way, cost in run_benchmark(measure_all()).items()
        for name, value in cost._asdict().items()
    }


PARTS = {
    "catching-up/bucket": Program(catching_up, catch_up.ROWS_MB, 60),
    "interfaces/all": Program(interfaces, matrix.MESSAGES, 80),
    "snapshots/rates": Program(partial(snapshots, "rates"), STATE_MB, 35),
    "snapshots/sqlite": Program(partial(snapshots, "sqlite"), STATE_MB, 90, rounds=1),
    "snapshots/rocksdb": Program(partial(snapshots, "rocksdb"), STATE_MB, 90, rounds=1),
    "conditions/swaps": Program(partial(conditional, ["swaps"]), 100, 70, rounds=1),
    "conditions/waits": Program(
        partial(conditional, ["burst", "transact", "counter"]), 100, 50, rounds=1
    ),
}
