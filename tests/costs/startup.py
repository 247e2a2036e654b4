"""Measures the CPU time of `woodpecker up` until it is ready, and of `woodpecker channel list`.

    python -m tests.costs.startup [SOURCE...]

Each SOURCE is the folder `src` of a checkout. They are measured in turn, so that a machine whose
speed varies treats them alike.
"""

from __future__ import annotations

import argparse
import json
import resource
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

import psutil
from tests.processes import COMMAND, SRC, clean_env, running

ANY_PORTS = ("--port", "0", "--kafka", "127.0.0.1:0")


def cpu_s_of(argv, env):
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(argv, env=env, stdout=subprocess.DEVNULL, check=True, timeout=60)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(source):
    env = clean_env(PYTHONPATH=str(source.absolute()), PYTHONDONTWRITEBYTECODE="")
    listing = [*COMMAND, "channel", "list"]
    with tempfile.TemporaryDirectory() as store:
        argv = [*COMMAND, "up", "--store", store, "--json", *ANY_PORTS]
        with running(argv, env=env, stderr=subprocess.DEVNULL) as server:
            address = json.loads(server.stdout.readline())["address"]
            return {
                "up": sum(psutil.Process(server.pid).cpu_times()[:4]),
                "channel list --store": cpu_s_of([*listing, "--store", store], env),
                "channel list, by address": cpu_s_of(
                    listing, env | {"WOODPECKER_STREAMING_ADDRESS": address}
                ),
            }


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("sources", nargs="*", type=Path, default=[SRC], metavar="SOURCE")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    times = defaultdict(list)
    for source in options.sources:
        measure(source)  # This compiles the bytecode.
    for _ in range(options.rounds):
        for source in options.sources:
            for command, cpu_s in measure(source).items():
                times[command, source].append(cpu_s)
    for (command, source), found in sorted(times.items(), key=lambda each: each[0][0]):
        figures = f"median {statistics.median(found):.2f} s, least {min(found):.2f} s"
        sys.stdout.write(f"{command:25} {figures}  {source}\n")


if __name__ == "__main__":
    main()
