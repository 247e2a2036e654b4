"""Woodpecker's command line with a planted bug: ``python -m woodpecker.testing.internal.faults.planted BUG ARGV...``"""

from __future__ import annotations

import runpy
import sys

from woodpecker.host.children import WOODPECKER
from woodpecker.testing.internal.faults.mutants import NODE_MUTANTS


def program(mutant: str) -> tuple[str, ...]:
    """What nodes run: as they are, or with a bug, if it is one of nodes."""
    if mutant not in NODE_MUTANTS:
        return WOODPECKER
    return (sys.executable, "-m", "woodpecker.testing.internal.faults.planted", mutant)


def main() -> None:
    """Plant it, then be ``woodpecker``."""
    NODE_MUTANTS[sys.argv.pop(1)]()
    runpy.run_module("woodpecker", run_name="__main__")


if __name__ == "__main__":
    main()
