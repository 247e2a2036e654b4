"""Lists and runs the scenarios that need nothing but this package."""

from __future__ import annotations

import sys

# Importing a module registers its scenarios.
from woodpecker.testing.internal.faults import archive_kills, log_runs, service_runs, streaming  # noqa: F401
from woodpecker.testing.internal.rig import command


def main(argv: list[str] | None = None) -> int:
    return command.main("woodpecker.testing.faults", argv)


if __name__ == "__main__":
    sys.exit(main())
