"""Explores the project's models and prints how large they are, and who finds which planted bug.

    python -m tests.kit.model [--large] [--stories] [PART ...]

Exit code 0: every rule holds where it must, and every mutant is caught.
"""

import argparse
import sys

from tests.kit.model.adoption import ADOPTION
from tests.kit.model.assignment.cases import ASSIGNMENT
from tests.kit.model.backup import BACKUP
from tests.kit.model.backup_place import PLACE
from tests.kit.model.backup_verdicts import VERDICTS
from tests.kit.model.broadcast.cases import BROADCAST
from tests.kit.model.cases import Mutant, Part, World, mutant_row, world_row
from tests.kit.model.checker import Result
from tests.kit.model.file.cases import FILE
from tests.kit.model.gaps import GAPS
from tests.kit.model.hearing import HEARING
from tests.kit.model.joining import JOINING
from tests.kit.model.manifest.cases import MANIFEST
from tests.kit.model.object.cases import OBJECT
from tests.kit.model.other_metadata import OTHER_METADATA
from tests.kit.model.quorum.cases import QUORUM
from tests.kit.model.read_points import READ_POINTS
from tests.kit.model.segment_life.cases import SEGMENTS
from tests.kit.model.snapshots import SNAPSHOTS
from tests.kit.model.spares import SPARES
from tests.kit.model.staleness import STALENESS
from tests.kit.model.standby import STANDBY
from tests.kit.stream_model.cases import PARTS as STREAM_PARTS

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
    parser = argparse.ArgumentParser(prog="python -m tests.kit.model")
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
