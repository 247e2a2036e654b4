"""Runs lasting loads on a release, on this tree and on an anchor in turn, and prints the medians
of their last thirds.

Each run is saved in FILE at once, and the same command continues where it was stopped. The exit
code is 1 if a server or a client failed in any run. A rate that did not settle is only noted.

The systems:
  old         the release, with its own clients for the loads of rows
  new         this tree
  anchor      a plain log for rows, and otherwise a Kafka that does not sync
  synced      a Kafka that syncs before it acknowledges
  joining     this tree, with a log that has too many slices, so that it joins them, and keeps all
  512mib      this tree, in a cgroup with that much memory
  small-disk  this tree, on a disk of 3 GB, of which the topic keeps 1 GB

The bucket and the fleets need Go, Kafka needs java and mvn, and the last two systems need root.
"""

import argparse
import asyncio
import json
import os
import sys
import time
from contextlib import AsyncExitStack, ExitStack, aclosing
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory, gettempdir

import pytest
from benchmarks.fleet.__main__ import programs
from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, cheap_bucket
from benchmarks.lasting.cases import CASES
from benchmarks.memory.limit import Limit
from tests.integration.released_kit import released_env
from tests.integration.stores.small_disks import loop_disk
from tests.processes import clean_env

from woodpecker.bench.fleet import run as fleets
from woodpecker.bench.fleet.plan import Fleet, FleetPlan
from woodpecker.bench.free_space import within_free_space
from woodpecker.bench.lasting.plan import LastingPlan, check_checkouts
from woodpecker.bench.lasting.run import measure_peer, measure_woodpecker
from woodpecker.bench.lasting.servers import SETTINGS
from woodpecker.bench.report import FAILED
from woodpecker.bench.stopping import run_benchmark
from woodpecker.bench.target import open_target
from woodpecker.errors import Unavailable, WoodpeckerError

SYSTEMS = ("old", "new", "anchor", "synced", "joining", "512mib", "small-disk")
PEERS = ("anchor", "synced")
JOINED_BYTES, MEMBER_BYTES, DISK_MB, DISK_KEEP_BYTES = 64_000_000, 512 << 20, 3000, 10**9
SPARE_S = 240  # for the start and the end of a run
# The figures of each of these rows get its prefix.
PREFIXES = {
    "last third": "",
    "whole run": "whole_",
    "reading one partition": "one_partition_",
    "reading all partitions": "all_partitions_",
}


def parse():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.lasting.compare",
        description=__doc__,
        epilog="\n".join(f"{name:18} {case.seconds:3} s a run" for name, case in CASES.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add, some = parser.add_argument, {"nargs": "+", "choices": SYSTEMS, "metavar": "SYSTEM"}
    add("file", type=Path, metavar="FILE")
    add("cases", nargs="+", choices=CASES, metavar="CASE")
    add("--release", metavar="COMMIT|DIR", help="of the system old")
    add("--systems", **some, help="by default old, new, and the anchor where a case has one")
    add("--again", **some, default=[], help="discard the saved runs of these systems in the cases")
    add("--rounds", type=int, default=3, help="with 0, only the saved runs are shown")
    add("--seconds", type=float, help="of each run, instead of the case's")
    add("--scale", type=float, default=1, help="multiplies each case's seconds and retention")
    add("--memory-mb", type=int, help="of the bucket; by default what suits each case")
    given = parser.parse_args()
    if not 0.01 <= given.scale <= 1000 or not (given.seconds is None or 1 <= given.seconds < 1e6):
        parser.error("give a --scale from 0.01 to 1000, and at least one second")
    if given.rounds and not given.release and "old" in (given.systems or ["old"]):
        parser.error("the system old needs --release")
    return given


def chosen(name, given):
    case = CASES[name]
    seconds = given.seconds or case.seconds * given.scale
    return replace(
        case,
        seconds=seconds,
        pause_s=case.pause_s * seconds / case.seconds,
        kafka_warm_up_s=case.kafka_warm_up_s * min(1, seconds / case.seconds),
        keep_bytes=case.keep_bytes and int(case.keep_bytes * given.scale),
    )


def systems_of(case, wanted):
    """Returns those of the wanted systems that can run a case."""
    if wanted is None:
        return ["old", "new", "anchor"] if case.has_anchor else ["old", "new"]
    unfit = set() if case.is_on_disk else {"small-disk"}
    if isinstance(case.load, Fleet):
        unfit |= {*PEERS, "joining", "small-disk"}
    elif case.load.call:
        unfit |= {"synced", "joining"} if case.load.own_log else {"synced"}
    return [system for system in wanted if system not in unfit]


async def measure(case, system, bucket, release, rows):
    """Adds the rows of one run to ``rows``."""
    checkout, keep_bytes = release if system == "old" else None, case.keep_bytes
    async with AsyncExitStack() as stack:
        url, wrapper = bucket or stack.enter_context(TemporaryDirectory()), []
        if system == "small-disk":
            url, keep_bytes = stack.enter_context(loop_disk(Path(url), DISK_MB)), DISK_KEEP_BYTES
        if system == "joining":
            # With the case's retention, most slices would expire before they are joined.
            keep_bytes = None
        if system == "512mib":
            limit = Limit(MEMBER_BYTES)
            if limit.group is None:
                raise Unavailable("512mib needs a cgroup: run this as root on Linux")
            stack.push_async_callback(limit.remove)
            wrapper = limit.around([])
        if case.settings:
            wrapper += ["env", f"{SETTINGS}={os.environ.get(SETTINGS, '')},{case.settings}"]
        target = await stack.enter_async_context(open_target(str(url)))
        if isinstance(case.load, Fleet):
            fleet = replace(case.load, seconds=case.seconds)
            program, _ = programs("franz")
            plan = FleetPlan(fleet=fleet, program=program, checkouts=[checkout], wrapper=wrapper)
            rows += await fleets.run(target, lambda _: None, plan=plan)
            return
        plan = LastingPlan(
            load=case.load,
            seconds=case.seconds,
            client="native" if case.load.call else "kafka",
            keep_bytes=keep_bytes,
            slice_bytes=JOINED_BYTES if system == "joining" else None,
            read_s=case.read_s,
            pause_s=case.pause_s,
            kafka_syncs=system == "synced",
            kafka_warm_up_s=case.kafka_warm_up_s,
            wrapper=wrapper,
        )
        is_peer = system in PEERS
        run = measure_peer(target, plan) if is_peer else measure_woodpecker(target, plan, checkout)
        async for row in await stack.enter_async_context(aclosing(run)):
            rows.append(row)


def run_once(case, system, bucket, release):
    rows, errors, begun_s = [], [], time.monotonic()
    work = within_free_space(Path(gettempdir()), measure(case, system, bucket, release, rows))
    try:
        run_benchmark(asyncio.wait_for(work, case.seconds + case.kafka_warm_up_s + SPARE_S))
    except (WoodpeckerError, OSError) as error:
        errors.append(repr(error))
    # The next run must not pay for the deletions of this one.
    os.sync()
    return {**summary(case, rows, errors), "took_s": time.monotonic() - begun_s}


def summary(case, rows, errors):
    """Returns what is saved of a run."""
    figures, notes, over_time = {}, [], [row.figures for row in rows if "second" in row.figures]
    for row in rows:
        name = row.name.rpartition(", ")[2]
        if name in PREFIXES:
            figures |= {PREFIXES[name] + key: value for key, value in row.figures.items()}
        if name == "last third":
            notes += filter(None, [row.note.removeprefix(FAILED)])
            if not row.figures.get("mb_s", True):
                errors = [*errors, "nothing was acknowledged in the last third"]
        elif row.note.startswith(FAILED) or row.figures.get("errors"):
            errors = [*errors, row.note.removeprefix(FAILED)]
    early_mb = sum(one.get("mb_s", 0) for one in over_time[: len(over_time) * 2 // 3])
    full_bytes = 0 if case.pause_s else case.keep_bytes or 0
    if over_time and early_mb * over_time[0]["second"] * 1e6 < full_bytes:
        notes.append("the topic was not full when the last third began: give more --seconds")
    return {"figures": figures, "notes": notes, "errors": errors, "over_time": over_time}


def table(shown, runs):
    """Returns the median and the range of each figure for each system, and the ratios of new."""
    systems = [system for system in SYSTEMS if any(run["system"] == system for run in runs)]
    others = [system for system in systems if system != "new"] if "new" in systems else []
    # A variant of this tree is measured against it, and it against the release and the peers.
    ratios = [("new", one) if one in ("old", *PEERS) else (one, "new") for one in others]
    lines = [["", *systems, *map("/".join, ratios)]]
    for name in shown:
        values = {system: [] for system in systems}
        for run in runs:
            if name in run["figures"] and not run["errors"]:
                values[run["system"]].append(run["figures"][name])
        medians = {system: median(some) for system, some in values.items() if some}
        shares = [
            f"{medians[a] / medians[b]:.2f}" if a in medians and medians.get(b) else "-"
            for a, b in ratios
        ]
        if medians:
            lines.append([name, *map(cell, values.values()), *shares])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    remarks = [
        f"{run['system']}: {text}"
        for run in runs
        for text in (*(FAILED + error for error in run["errors"]), *run["notes"])
    ]
    return [
        "  ".join(map(str.ljust, line, widths, strict=False)).rstrip() for line in lines
    ] + remarks


def cell(values):
    if not values:
        return "-"
    low, middle, high = (
        f"{value:.0f}" if value >= 100 else f"{value:.3g}" if value >= 1 else f"{value:.2f}"
        for value in (min(values), median(values), max(values))
    )
    return middle if len(values) == 1 else f"{middle} ({low} to {high})"


class Comparison:
    """The saved runs. Those of another length or retention do not count for a case."""

    def __init__(self, given):
        self._given, self._release = given, None
        if given.release and Path(given.release).is_dir():
            self._release = Path(given.release).absolute()
            check_checkouts([self._release])
        elif given.release:
            self._release = Path(released_env(given.release)["PYTHONPATH"]).parent
        saved = json.loads(given.file.read_text()) if given.file.exists() else []
        self._runs = [
            run
            for run in saved
            if run["case"] not in given.cases or run["system"] not in given.again
        ]
        self._save()

    def runs_of(self, name):
        return [run for run in self._runs if self._key(name).items() <= run.items()]

    def missing(self, name):
        """Returns the systems that still have to run, in their order."""
        done = [run["system"] for run in self.runs_of(name)]
        systems = systems_of(CASES[name], self._given.systems)
        rounds = range(self._given.rounds)
        return [system for number in rounds for system in systems if done.count(system) <= number]

    def complete(self, name, bucket):
        case = chosen(name, self._given)
        for system in self.missing(name):
            run = run_once(case, system, bucket, self._release)
            self._runs.append({**self._key(name), "system": system, **run})
            self._save()
            first = case.shown[0]
            told = "; ".join(run["errors"]) or f"{run['figures'].get(first, 0):.1f} {first}"
            print(f"{name}, {system}: {told}, in {run['took_s']:.0f} s", file=sys.stderr)
        lines = table(case.shown, self.runs_of(name))
        print(f"\n{name}, runs of {case.seconds:g} s", *lines, sep="\n", flush=True)

    def _key(self, name):
        case = chosen(name, self._given)
        return {"case": name, "seconds": case.seconds, "keep_bytes": case.keep_bytes}

    def _save(self):
        new = self._given.file.with_name(f"{self._given.file.name}.new")
        new.write_text(json.dumps(self._runs))
        new.replace(self._given.file)


def main():
    given = parse()
    comparison = Comparison(given)
    settings = {name: value for name, value in os.environ.items() if name.startswith("WOODPECKER_")}
    environment = clean_env(**KEYS, **settings)
    os.environ.clear()
    os.environ.update(environment)
    # Cases that follow each other share a bucket, because it takes seconds to touch its memory.
    groups = groupby(given.cases, key=lambda name: (CASES[name].is_on_disk, CASES[name].is_bulk))
    for (is_on_disk, _), group in groups:
        with ExitStack() as stack:
            names, bucket = list(group), None
            if not is_on_disk and any(map(comparison.missing, names)):
                if GO is None:
                    return NEEDS_GO
                memory_mb = given.memory_mb or CASES[names[0]].bucket_memory_mb()
                bucket = stack.enter_context(cheap_bucket(memory_mb=memory_mb))
            for name in names:
                comparison.complete(name, bucket)
    return int(any(run["errors"] for name in given.cases for run in comparison.runs_of(name)))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (WoodpeckerError, pytest.skip.Exception) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
