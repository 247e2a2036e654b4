"""Runs a fleet of `woodpecker bench lasting` with real clients, on a cheap bucket with a distant
one's delays. The crowd runs on a disk.

librdkafka and Java play one group, and up to 20 producers and 20 idle consumers, and franz-go plays
the rest. The bucket and franz-go need Go, and Java and Kafka need java and mvn.
"""

import argparse
import asyncio
import os
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, cheap_bucket
from benchmarks.memory.limit import Limit
from tests.integration.released_kit import ROOT, released_env
from tests.kafka.conftest import CACHE, built_by_go, built_by_javac
from tests.processes import clean_env

from woodpecker.base.host.machine import load_average
from woodpecker.base.host.memory import available_bytes
from woodpecker.bench.fleet.plan import (
    FLEETS,
    NATIVE_CLIENTS,
    OWN_CLIENTS,
    SETTINGS,
    Fleet,
    FleetPlan,
)
from woodpecker.bench.fleet.run import run
from woodpecker.bench.peers.kafka_server import kafka_jars
from woodpecker.bench.report import Report, has_failed, to_json
from woodpecker.bench.target import open_target
from woodpecker.errors import WoodpeckerError

HERE = Path(__file__).parent
FRANZ = ROOT / ".cache/franz-fleet"


def described(fleet):
    values = {name: getattr(fleet, of) for name, of in SETTINGS.items()}
    changed = (name for name in values if values[name] != getattr(Fleet(), SETTINGS[name]))
    return " ".join(f"--{name} {values[name]}" for name in changed)


def parse():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.fleet",
        description=__doc__,
        epilog="\n".join(f"{name:11} {described(fleet)}" for name, fleet in FLEETS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("case", choices=FLEETS)
    add("--clients", choices=("franz", "librdkafka", "java", "own", "native"), default="franz")
    add("--release", metavar="COMMIT", help="run the server of this commit")
    add("--upgrade", action="store_true", help="in place of the kill, upgrade from --release")
    add("--peer", action="store_true", help="also measure Apache Kafka")
    add("--only-peer", action="store_true", help="measure only Apache Kafka")
    add("--mode", choices=("object", "quorum"), default="object")
    add("--store", choices=("bucket", "disk"))
    add("--no-check", action="store_true", help="do not read and compare the messages afterwards")
    add("--up-flag", action="append", default=[], metavar="=--FLAG=VALUE", help="for the server")
    add("--cores", type=float, help="limit the servers, so that costly clients can overload them")
    add("--json", type=Path, metavar="FILE", help="save the run")
    half_mb = available_bytes() // 2 >> 20
    add("--memory-mb", type=int, default=half_mb, help="of the bucket; the rest goes to a file")
    for name, attribute in SETTINGS.items():
        usual = getattr(Fleet(), attribute)
        alone = {"nargs": "?", "const": "true"} if isinstance(usual, bool) else {}
        add(f"--{name}", dest=name, metavar="N", help=f"of the ordinary fleet: {usual}", **alone)
    return parser.parse_args()


def programs(clients):
    """Returns the command that plays the fleet, and the one that plays a few of its clients."""
    if clients in ("own", "native"):
        return OWN_CLIENTS if clients == "own" else NATIVE_CLIENTS, ()
    # Go does not link a program again that is up to date.
    franz = [built_by_go(FRANZ, "build", "-buildvcs=false", "./franz-fleet")]
    if clients == "java":
        return franz, built_by_javac(asyncio.run(kafka_jars(CACHE)), HERE / "Fleet.java")
    return franz, [
        sys.executable,
        str(HERE / "with_librdkafka.py"),
    ] if clients == "librdkafka" else ()


async def measure(url, plan):
    load = load_average()
    async with open_target(url) as target:
        rows = await run(target, partial(print, flush=True), plan=plan)
    return Report(command="lasting", store=url, rows=rows, load_average=load)


def main():
    given = parse()
    changes = [f"{name}={value}" for name in SETTINGS if (value := getattr(given, name))]
    fleet = FLEETS[given.case].changed(changes)
    checkout = Path(released_env(given.release)["PYTHONPATH"]).parent if given.release else None
    is_on_disk = (given.store or ("disk" if given.case == "crowd" else "bucket")) == "disk"
    if GO is None and not is_on_disk:
        return NEEDS_GO
    kept = ("WOODPECKER_", "FLEET_")
    settings = {name: value for name, value in os.environ.items() if name.startswith(kept)}
    environment = clean_env(**KEYS, **settings)
    with ExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory())
        program, guest = programs(given.clients)
        wrapper = []
        if given.cores:
            limit = Limit(cores=given.cores)
            if limit.group is None:
                return "--cores needs a cgroup: run this as root on Linux"
            stack.callback(lambda: asyncio.run(limit.remove()))
            wrapper = limit.around([])
        plan = FleetPlan(
            fleet=fleet,
            program=program,
            guest=guest,
            is_quorum=given.mode == "quorum",
            has_peer=given.peer or given.only_peer,
            has_check=not given.no_check,
            checkouts=[] if given.only_peer else [checkout],
            has_upgrade=given.upgrade,
            up_flags=given.up_flag,
            wrapper=wrapper,
        )
        url = folder if is_on_disk else stack.enter_context(cheap_bucket(memory_mb=given.memory_mb))
        os.environ.clear()
        os.environ.update(environment)
        report = asyncio.run(measure(url, plan))
    if given.json:
        given.json.write_text(to_json(report) + "\n")
    return int(has_failed(report))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (WoodpeckerError, pytest.skip.Exception) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
