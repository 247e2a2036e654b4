"""Woodpecker's command line with a planted bug: ``python -m tests.kit.faults.planted BUG ARGV...``"""

import runpy
import sys

from tests.kit.faults.mutants import MUTANTS, NODE_MUTANTS
from tests.kit.sim.mutants import planted

from woodpecker.base.host.children import WOODPECKER


def program(mutant: str | None) -> tuple[str, ...]:
    """Return what servers run: with a bug of nodes or of the simulators, but not one of writers."""
    if not mutant or mutant in MUTANTS:
        return WOODPECKER
    return (sys.executable, "-m", "tests.kit.faults.planted", mutant)


def main() -> None:
    """Plant it, then be ``woodpecker``."""
    if (name := sys.argv.pop(1)) in NODE_MUTANTS:
        NODE_MUTANTS[name]()
    with planted("" if name in NODE_MUTANTS else name):
        runpy.run_module("woodpecker", run_name="__main__")


if __name__ == "__main__":
    main()
