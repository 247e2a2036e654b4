"""Draws mutants at random, and reports how many the tests of their areas catch.

Run it with `make mutants ARGS="..."`. The same command resumes an interrupted draw.
"""

# ruff: noqa: T201  it is a command

import argparse
import os
import queue
import secrets
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from pathlib import Path

from tests.mutation.areas import AREAS, STREAM_MODELS, matching
from tests.mutation.mutants import EDITORS, draw, mutants_of
from tests.mutation.results import Results
from tests.mutation.running import STOP, Copy, judge, plan_for, record

ROOT = Path(__file__).parents[2]


def positive(text):
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse(argv, root, areas):
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    add = parser.add_argument
    add("--draw", default="first", metavar="NAME", help="the draw to start or resume (first)")
    add("--count", type=positive, help="how many mutants a new draw has (120)")
    add("--seed", type=int, help="the seed of a new draw (random)")
    add("--areas", nargs="+", choices=areas, help="the areas of a new draw (all)")
    add("--results", type=Path, default=root / ".cache/mutation/results.jsonl", metavar="FILE")
    add("--jobs", type=positive, default=os.cpu_count(), help="runs at a time (one per core)")
    add("--grace-s", type=positive, default=15, help="added to each test's time limit (15)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--harmless", nargs=2, metavar=("ID", "REASON"), help="mark a survivor as harmless")
    add("--retry", nargs="+", metavar="ID", help="run mutants again, and record nothing")
    args = parser.parse_args(argv)
    args.areas = args.areas and sorted(set(args.areas))
    return args


@contextmanager
def workers(root, args):
    """Yields a function that calls a task for each item, each time with a copy that is free."""
    with tempfile.TemporaryDirectory(prefix="mut") as scratch:
        free, pool = queue.SimpleQueue(), ThreadPoolExecutor(args.jobs)
        for number in range(args.jobs):
            free.put(Copy(root, Path(scratch, str(number)).resolve(), args.grace_s))

        def call(task, item):
            copy, started = free.get(), time.monotonic()
            try:
                return item, task(copy, item), time.monotonic() - started
            finally:
                free.put(copy)

        def each(task, items):
            futures = [pool.submit(call, task, item) for item in items]
            return (future.result() for future in as_completed(futures))

        try:
            yield each
        finally:
            STOP.set()
            pool.shutdown(cancel_futures=True)
            STOP.clear()


def verdicts(root, areas, mutants, args):
    """Yields the id of each mutant with its verdict and the reason."""
    cache, recorded = args.results.parent, {}
    cache.mkdir(parents=True, exist_ok=True)

    def record_area(copy, name):
        sources = matching(root, "src/woodpecker", areas[name].sources)
        tests = matching(root, "tests", areas[name].tests)
        models = areas[name].models
        tests += [STREAM_MODELS] if models else []
        return record(copy, sources, tests, models, cache / f"reached-{name}.json")

    with workers(root, args) as each:
        print("Checking the unmutated tests, and recording what they reach.", flush=True)
        for name, tests, seconds in each(record_area, sorted({one.area for one in mutants})):
            recorded[name] = tests
            print(f"{name}: {len(tests)} tests pass ({seconds:.0f} s)", flush=True)
        worst_s = sum(sum(plan_for(one, recorded[one.area]).values()) for one in mutants)
        print(f"If every mutant survives, their tests take {worst_s:.0f} s in all.", flush=True)
        judged = each(lambda copy, one: judge(copy, one, recorded[one.area]), mutants)
        for number, (one, (verdict, reason), seconds) in enumerate(judged, 1):
            print(f"{number}/{len(mutants)} {one.id} {verdict} ({seconds:.0f} s)", flush=True)
            yield one.id, verdict, reason


def catalog(root, areas, names, editors):
    return {
        mutant.id: mutant
        for name in names
        for file in matching(root, "src/woodpecker", areas[name].sources)
        for mutant in mutants_of(name, file, (root / file).read_text(), editors)
    }


def start_or_resume(root, areas, editors, results, args):
    if args.draw not in results.draws:
        names, count = args.areas or sorted(areas), args.count or 120
        seed = secrets.randbelow(10**9) if args.seed is None else args.seed
        mutants = catalog(root, areas, names, editors).values()
        drawn = [one._asdict() for one in draw(root, mutants, count, seed, results.drawn())]
        results.add(draw=args.draw, seed=seed, count=count, areas=names, mutants=drawn)
        print(f"Drew {count} of {len(mutants)} mutants.")
    known = results.draws[args.draw]
    for option in ("seed", "count", "areas"):
        if getattr(args, option) not in (None, known[option]):
            sys.exit(
                f"Draw {args.draw} has --{option} {known[option]}. Name a new one with --draw."
            )
    print(f"Draw {args.draw} has seed {known['seed']}, and is saved in {results.path}.", flush=True)


def run_current(root, areas, editors, mutants, args):
    """Runs the mutants where their lines are now, which may differ from when they were drawn."""
    current = catalog(root, areas, {one.area for one in mutants}, editors)
    for one in mutants:
        if one.id not in current:
            yield one.id, "undecided", "its code has changed since the draw"
    if present := [current[one.id] for one in mutants if one.id in current]:
        yield from verdicts(root, areas, present, args)


def main(argv, root=ROOT, areas=AREAS, editors=EDITORS):
    args = parse(argv, root, areas)
    results = Results(args.results)
    if args.harmless:
        results.mark_harmless(*args.harmless)
        for name, known in results.draws.items():
            if any(one.id == args.harmless[0] for one in known["mutants"]):
                print(results.report(name))
        return 0
    if args.retry:
        drawn = results.drawn()
        if unknown := set(args.retry) - drawn.keys():
            sys.exit(f"{results.path} has no mutant {min(unknown)}.")
        found = list(run_current(root, areas, editors, [drawn[one] for one in args.retry], args))
        for mutant_id, verdict, reason in found:
            print(f"{verdict} {mutant_id}: {reason}")
        return int(any(verdict != "caught" for _, verdict, _ in found))
    start_or_resume(root, areas, editors, results, args)
    left = results.undecided(args.draw)
    for mutant_id, verdict, reason in run_current(root, areas, editors, left, args):
        results.add(id=mutant_id, verdict=verdict, reason=reason)
    print(f"\n{results.report(args.draw)}")
    return int(bool(results.undecided(args.draw)))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("Interrupted. The same command resumes the draw.")
