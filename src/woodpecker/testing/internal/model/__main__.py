"""Explores the project's models and prints how large they are, and who finds which planted bug.

    python -m woodpecker.testing.model [--large] [--stories] [PART ...]

Exit code 0: every rule holds where it must, and every mutant is caught.
"""

from __future__ import annotations

import argparse
import sys

from woodpecker.testing.internal.model.adoption import ADOPTION
from woodpecker.testing.internal.model.assignment.cases import ASSIGNMENT
from woodpecker.testing.internal.model.backup import BACKUP
from woodpecker.testing.internal.model.backup_place import PLACE
from woodpecker.testing.internal.model.backup_verdicts import VERDICTS
from woodpecker.testing.internal.model.broadcast.cases import BROADCAST
from woodpecker.testing.internal.model.cases import Mutant, Part, World, mutant_row, world_row
from woodpecker.testing.internal.model.checker import Result
from woodpecker.testing.internal.model.file.cases import FILE
from woodpecker.testing.internal.model.gaps import GAPS
from woodpecker.testing.internal.model.hearing import HEARING
from woodpecker.testing.internal.model.joining import JOINING
from woodpecker.testing.internal.model.manifest.cases import MANIFEST
from woodpecker.testing.internal.model.object.cases import OBJECT
from woodpecker.testing.internal.model.other_metadata import OTHER_METADATA
from woodpecker.testing.internal.model.quorum.cases import QUORUM
from woodpecker.testing.internal.model.read_points import READ_POINTS
from woodpecker.testing.internal.model.segment_life.cases import SEGMENTS
from woodpecker.testing.internal.model.snapshots import SNAPSHOTS
from woodpecker.testing.internal.model.spares import SPARES
from woodpecker.testing.internal.model.staleness import STALENESS
from woodpecker.testing.internal.model.standby import STANDBY
from woodpecker.testing.internal.stream_model.cases import PARTS as STREAM_PARTS

WORLDS = "| world | states | moves | depth | s | result |\n|---|---|---|---|---|---|"
MUTANTS = "| rule left out | depth | review | states | harm |\n|---|---|---|---|---|"
OF_LOGS = (
    QUORUM,
    READ_POINTS,
    OBJECT,
    GAPS,
    STALENESS,
    OTHER_METADATA,
    FILE,
    SPARES,
    SEGMENTS,
    MANIFEST,
    STANDBY,
    SNAPSHOTS,
)
OF_CLUSTERS = (JOINING, HEARING, ASSIGNMENT, BROADCAST, BACKUP, PLACE, VERDICTS, ADOPTION)
PARTS = {part.name: part for part in (*OF_LOGS, *OF_CLUSTERS, *STREAM_PARTS)}


def main(argv: list[str] | None = None) -> int:
    """Parse, explore, print."""
    parser = argparse.ArgumentParser(prog="python -m woodpecker.testing.model")
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
    parser.add_argument("--large", action="store_true", help="the large worlds too: minutes each")
    parser.add_argument("--stories", action="store_true", help="tell each counter-example")
    arguments = parser.parse_args(argv)
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(sorted(unknown))}; there are {', '.join(PARTS)}")
    parts = [PARTS[name] for name in arguments.parts or PARTS]
    shown = [_show(part, arguments) for part in parts]
    return 0 if all(shown) else 1


def _show(part: Part, arguments: argparse.Namespace) -> bool:
    """Explore one part; True: all as it should be."""
    worlds = [world for world in part.worlds if arguments.large or not world.is_large]
    _say(f"\n{part.name}\n\n{WORLDS}")
    good = [_show_world(world) for world in worlds]
    _say(f"\n{MUTANTS}")
    caught = [_show_mutant(mutant, stories=arguments.stories) for mutant in part.mutants]
    return all([*good, *caught])


def _show_world(world: World) -> bool:
    result = world.explore()
    _say(world_row(world, result))
    if result.fault is not None:
        _say(result.told())
    return world.holds(result)


def _show_mutant(mutant: Mutant, *, stories: bool) -> bool:
    result: Result = mutant.explore()
    _say(mutant_row(mutant, result))
    if stories:
        _say(result.told())
    return result.fault is not None


def _say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
