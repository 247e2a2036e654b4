"""Divides the long tests into shares of similar duration, of which each run of CI takes one.

A long test is one outside the fast tier. ``durations.txt`` has a line for each file with such
tests, and for each long step that is a target of ``make``. The commit chooses the share, unless
``SHARE`` gives its number, or is ``all``. ``python -m tests.shares`` lists the shares.
"""

from __future__ import annotations

import argparse
import math
import os
import sys
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

from tests.seeds import first_seed

ROOT = Path(__file__).parent.parent
DURATIONS = ROOT / "tests/durations.txt"

# All durations are those of one core, and CI has two.
CORES = 2
SHARE_S = 7 * 60 * CORES
# The tests of a file stay together because they share servers, unless they take longer than this.
PART_S = 150

# What `.ci/install` adds for a share that needs it, and how long that takes.
NEEDS = {
    "emulators": 300,
    "go-clients": 160,
    "containers": 60,
    "chromium": 50,
    "python": 30,
    "prometheus": 20,
    "validators": 40,
    "file-systems": 15,
    "helm": 15,
    "nginx": 10,
    "redis": 10,
}


@dataclass(frozen=True)
class Part:
    """A step of ``make``, or every ``count``-th long test of a file, beginning at ``index``."""

    name: str
    seconds: float
    needs: tuple[str, ...] = ()
    index: int = 0
    count: int = 1

    @property
    def is_file(self):
        return self.name.endswith(".py")


def read_durations(path=DURATIONS):
    rows = (line.split() for line in path.read_text().splitlines() if not line.startswith("#"))
    return [Part(name, int(seconds), tuple(needs)) for seconds, name, *needs in rows]


def write_durations(measured, path=DURATIONS):
    """Stores the seconds of these files, and drops the lines of files that no longer exist."""
    rows = {row.name: row for row in read_durations(path)}
    for name, seconds in measured.items():
        rows[name] = replace(rows.get(name, Part(name, 0)), seconds=math.ceil(seconds))
    lines = [line for line in path.read_text().splitlines() if line.startswith("#")]
    lines += [
        " ".join([f"{row.seconds:4}", name, *row.needs])
        for name, row in sorted(rows.items())
        if not row.is_file or (ROOT / name).exists()
    ]
    path.write_text("\n".join(lines) + "\n")


def needs_of(share):
    return sorted({need for part in share for need in part.needs})


def seconds_of(share):
    return sum(part.seconds for part in share) + sum(NEEDS[need] for need in needs_of(share))


def divide(rows):
    """Returns the fewest shares that stay within ``SHARE_S``, made as even as possible."""
    parts = []
    # Neighbours stay together, so that few shares install the same programs.
    for row in sorted(rows, key=lambda row: (-max(map(NEEDS.get, row.needs), default=0), row.name)):
        count = math.ceil(row.seconds / PART_S) if row.is_file and row.seconds else 1
        seconds = row.seconds / count
        parts += [replace(row, seconds=seconds, index=n, count=count) for n in range(count)]
    shares = _fill(parts, SHARE_S)
    for most_s in range(SHARE_S, 0, -10):
        if len(tighter := _fill(parts, most_s)) > len(shares):
            break
        shares = tighter
    return shares


def _fill(parts, most_s):
    shares = [[]]
    for part in parts:
        if shares[-1] and seconds_of([*shares[-1], part]) > most_s:
            shares.append([])
        shares[-1].append(part)
    return shares


def numbers_of(choice, count):
    """The numbers of the shares that ``choice`` means. If it is empty, the commit decides."""
    numbers = range(1, count + 1)
    if choice == "all":
        return list(numbers)
    if not choice:
        return [numbers[first_seed() % count]]
    if choice not in map(str, numbers):
        raise ValueError(f"there is no share {choice!r}: choose from 1 to {count}, or 'all'")
    return [int(choice)]


def chosen_parts(choice):
    shares = divide(read_durations())
    return [part for number in numbers_of(choice, len(shares)) for part in shares[number - 1]]


def select(parts, files):
    """Says for each long test, given as the name of its file, whether these parts include it."""
    counts = {part.name: part.count for part in parts}
    wanted, seen = {(part.name, part.index) for part in parts}, Counter()
    for file in files:
        yield (file, seen[file] % counts.get(file, 1)) in wanted
        seen[file] += 1


def _describe(number, share):
    folders = (os.path.dirname(part.name).removeprefix("tests/") or part.name for part in share)
    minutes = seconds_of(share) / CORES / 60
    return f"{number:2}  {minutes:.1f} min  {', '.join(dict.fromkeys(folders))}"


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.shares", description=__doc__)
    parser.add_argument(
        "what",
        nargs="?",
        choices=("numbers", "needs", "steps"),
        help="print only this, for the chosen shares",
    )
    what, choice = parser.parse_args().what, os.environ.get("SHARE", "")
    shares = divide(read_durations())
    try:
        numbers, parts = numbers_of(choice, len(shares)), chosen_parts(choice)
    except ValueError as error:
        parser.error(str(error))
    lines = {
        "numbers": numbers,
        "needs": needs_of(parts),
        "steps": [part.name for part in parts if not part.is_file],
        None: [_describe(number, share) for number, share in enumerate(shares, 1)],
    }[what]
    sys.stdout.writelines(f"{line}\n" for line in lines)


if __name__ == "__main__":
    main()
