"""Lists and runs the scenarios that need nothing but this package."""

import sys

# Importing a module registers its scenarios.
from tests.kit.faults import archive_kills, log_runs, service_runs, streaming  # noqa: F401
from tests.kit.rig import command


def main(argv: list[str] | None = None) -> int:
    return command.main("tests.kit.faults", argv)


if __name__ == "__main__":
    sys.exit(main())
