"""Measures the tables of docs/reference/performance.md, and writes them there and into README.md.

A table consists of parts. Each part is saved at once, so the same command continues after an
interruption, and measures only what is missing or has changed its length. A part that fails leaves
no figure, and makes the exit code 1.

Keep the machine idle. It needs Linux, `make servers`, `.ci/get-servers nats-server`, java, mvn,
redis-server and 40 GB of space.
"""

import argparse
import json
import os
import sys
import time
from pathlib import Path
from subprocess import TimeoutExpired
from tempfile import TemporaryDirectory

from benchmarks.figures import results
from benchmarks.figures.drawing import redrawn
from benchmarks.figures.parts import COMPARED, PARTS
from benchmarks.figures.results import RESULTS, ROOT, Failed
from benchmarks.figures.tables import BLOCKS, PAGES, TABLES
from tests.processes import SRC, clean_env, running

# `make figures` puts the clients of NATS, Pulsar and Redis here.
PEERS = ROOT / ".cache/peers"
# A part may first have to fetch jars or to compile a client.
SPARE_S, CLEAN_UP_S = 900, 60
USED = list(dict.fromkeys(part for table in TABLES.values() for part in table.parts))


def parse(words):
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.figures",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("names", nargs="*", metavar="TABLE|PART", help=f"of {', '.join(TABLES)}; by default all")
    add("--again", action="store_true", help="discard their saved figures first")
    add("--draw", action="store_true", help="measure nothing, and only rewrite the pages")
    add("--list", action="store_true", help="show the parts that are missing, with their minutes")
    add("--runs", type=Path, metavar="FILE", help="take over what benchmarks.lasting.compare has "
        "saved on this machine for this source")  # fmt: skip
    add("--results", type=Path, default=RESULTS, metavar="FILE", help="save there, and print the "
        "tables instead of changing the pages")  # fmt: skip
    add("--scale", type=float, default=1, help="shorten all runs for a trial; needs --results")
    add("--child", type=Path, help=argparse.SUPPRESS)
    given = parser.parse_intermixed_args(words)
    if unknown := [name for name in given.names if name not in TABLES and name not in USED]:
        parser.error(f"there is no table or part {unknown[0]}: --list names the missing ones")
    if not 0.01 <= given.scale <= 1:
        parser.error("give a --scale from 0.01 to 1")
    given.is_published = given.results.resolve() == RESULTS.resolve()
    if given.scale != 1 and given.is_published and not given.child:
        parser.error("a trial must not reach the pages: give --results FILE")
    if given.again and (given.draw or given.list):
        parser.error("--again measures: leave out --draw and --list")
    named = [TABLES[name].parts if name in TABLES else [name] for name in given.names]
    given.parts = list(dict.fromkeys(part for some in named for part in some)) or USED
    return given


def measure_in_child(name, scale):
    """A process that has used gRPC cannot safely start servers, so each part gets a new one."""
    with TemporaryDirectory() as directory:
        file = Path(directory, "part.json")
        argv = [sys.executable, "-m", __package__, name, f"--scale={scale}", f"--child={file}"]
        env = clean_env(PYTHONPATH=f"{SRC}{os.pathsep}{PEERS}")
        with running(argv, env=env, cwd=ROOT, stdout=sys.stderr) as child:
            try:
                child.wait(2 * PARTS[name].takes_s + SPARE_S)
            except TimeoutExpired:
                raise Failed("it did not end") from None
            finally:
                child.terminate()
                child.wait(CLEAN_UP_S)
        if child.returncode:
            raise Failed("see its error above")
        return json.loads(file.read_text())


class Session:
    """The saved parts, and the names of those that have failed in this run."""

    def __init__(self, given):
        self._given, self.failed = given, []
        saved = results.load(given.results).items()
        discarded = given.parts if given.again else ()
        self.saved = {name: one for name, one in saved if name in USED and name not in discarded}

    def missing(self):
        return [
            name
            for name in self._given.parts
            if self.saved.get(name, {}).get("settings") != PARTS[name].settings(self._given.scale)
        ]

    def take_over(self, runs):
        for name in filter(COMPARED.__contains__, self._given.parts):
            case, _, system = name.partition("/")
            key = {"case": case, "system": system, **PARTS[name].settings(self._given.scale)}
            if found := [run for run in runs if key.items() <= run.items()]:
                self.add(name, lambda name=name, found=found: PARTS[name].taken(found))
            else:
                print(f"{name}: the file has no run with this length and retention")

    def add(self, name, measure):
        origin = results.origin()
        others = {other: one for other, one in self.saved.items() if other != name}
        if results.is_mixed([origin, *(one["origin"] for one in others.values())]):
            sys.exit("the saved figures are of another version or machine: give only --again")
        self.saved, begun = others, time.monotonic()
        try:
            settings = PARTS[name].settings(self._given.scale)
            saved = {**others, name: {**measure(), "origin": origin, "settings": settings}}
            check(saved)
        except Failed as error:
            self.failed.append(name)
            print(f"{name} failed: {error}", flush=True)
        else:
            self.saved = saved
            notes = "".join(f"\n    {note}" for note in saved[name]["notes"])
            print(f"{name}: saved after {time.monotonic() - begun:.0f} s{notes}", flush=True)
        self.write()

    def write(self):
        results.save(self._given.results, self.saved)
        for page in PAGES if self._given.is_published else ():
            page.write_text(redrawn(page.read_text("utf-8"), BLOCKS, self.saved), "utf-8")


def check(saved):
    try:
        for block in BLOCKS.values():
            block.text(saved)
    except KeyError as error:
        raise Failed(f"a run lacks the figure {error}") from None


def list_parts(missing):
    for name, table in TABLES.items():
        if parts := [part for part in table.parts if part in missing]:
            minutes = sum(PARTS[part].takes_s for part in parts) / 60
            print(f"{name:11} about {minutes:4.1f} min: {' '.join(parts)}")
    print(f"{sum(PARTS[part].takes_s for part in missing) / 60:.0f} minutes in all")


def main(words):
    given = parse(words)
    if given.child:
        given.child.write_text(json.dumps(PARTS[given.parts[0]].measure(given.scale)))
        return 0
    session = Session(given)
    if given.list:
        list_parts(session.missing())
        return 0
    if given.runs:
        session.take_over(json.loads(given.runs.read_text()))
    for name in () if given.draw else session.missing():
        if name not in session.failed:
            session.add(name, lambda name=name: measure_in_child(name, given.scale))
    session.write()
    for table in () if given.is_published else TABLES.values():
        if set(table.parts) & set(given.parts):
            print(f"\n{table.text(session.saved)}")
    return f"these parts failed: {' '.join(session.failed)}" if session.failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except (Failed, FileNotFoundError) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
