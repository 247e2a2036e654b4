"""The registry of scenarios, and the command that lists and runs them."""

import argparse
import asyncio
import json
import random
import shlex
import shutil
import sys
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from tests.kit.rig.cluster import HAS_KAFKA
from tests.kit.rig.plan import ALL, ONLY_KAFKA
from tests.kit.rig.report import Report, say
from tests.kit.rig.run import Run

SKIPPED = 3
Flag = tuple[str, dict[str, Any]]


@dataclass(frozen=True)
class Scenario:
    function: Callable[..., Awaitable[None]]
    flags: Sequence[Flag]
    why_not: Callable[[], str | None] | None
    launcher: Callable[[list[str]], int] | None
    has_cluster: bool


SCENARIOS: dict[str, Scenario] = {}


def flag(name: str, default: object = None, text: str = "", **more: Any) -> Flag:
    """Describe an option, whose type is that of its default. ``more`` goes to argparse."""
    if default is False:
        more["action"] = "store_true"
    elif isinstance(default, int | float | str):
        more["type"], text = type(default), f"{text} (default: {default})"
    return name, {"default": default, "help": text, **more}


def scenario[Function: Callable[..., Awaitable[None]]](
    *flags: Flag,
    name: str = "",
    why_not: Callable[[], str | None] | None = None,
    launcher: Callable[[list[str]], int] | None = None,
    has_cluster: bool = True,
) -> Callable[[Function], Function]:
    """Register ``async def function(run, **flags)``. The list shows its docstring's first line.

    Args:
        name: the default is the function's, with hyphens.
        why_not: returns what this machine lacks for it, if anything.
        launcher: runs the given command elsewhere, as in new namespaces, and returns its exit
            code. The command's last word is the run's directory.
        has_cluster: it uses a ``Cluster``, so that ``--heavy`` applies. It fails unless its load
            has every kind of client.
    """

    def register(function: Function) -> Function:
        known_as = name or function.__name__.replace("_", "-")
        assert known_as not in SCENARIOS, f"two scenarios are called {known_as}"
        SCENARIOS[known_as] = Scenario(function, flags, why_not, launcher, has_cluster)
        return function

    return register


def _parser(module: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f"python -m {module}",
        description="Strikes real processes with faults. The exit code is 0 if every check held, "
        f"and {SKIPPED} if this machine cannot run the scenario.",
    )
    parser.set_defaults(heavy=False, refuse=parser.error)
    runs = parser.add_subparsers(dest="run", metavar="SCENARIO")
    for name, one in SCENARIOS.items():
        text = one.function.__doc__ or ""
        own = runs.add_parser(name, help=text.partition("\n")[0], description=text)
        own.set_defaults(refuse=own.error)
        add = own.add_argument
        for word, options in one.flags:
            add(word, **options)
        add("--seed", type=int, help="decides what is struck, and when")
        add("--directory", help="the parent of the run's directory (default: a temporary one)")
        add("--keep", action="store_true", help="keep the histories and logs of a good run too")
        add("--untimed", action="store_true", help="do not fail because of long pauses")
        add("--inside", type=Path, help=argparse.SUPPRESS)
        if one.has_cluster:
            add("--heavy", action="store_true", help="strike during archiving, merging and freeing")
    return parser


def main(module: str, argv: Sequence[str] | None = None) -> int:
    """Be ``python -m MODULE``."""
    words = list(sys.argv[1:] if argv is None else argv)
    parser = _parser(module)
    options, unknown = parser.parse_known_args(words)
    if unknown:
        # argparse would print the general usage, which lacks the scenario's options.
        options.refuse(f"unrecognized arguments: {shlex.join(unknown)}")
    if options.run is None:
        parser.print_help()
        return 0
    if options.inside:
        given = words[: words.index("--inside")]
        return _play(options, options.inside, f"{parser.prog} {shlex.join(given)}")
    chosen = SCENARIOS[options.run]
    if chosen.why_not and (reason := chosen.why_not()):
        say(f"skipped: {reason}")
        return SKIPPED
    if options.seed is None:
        options.seed = random.SystemRandom().getrandbits(31)
        words += ["--seed", str(options.seed)]
    again = f"{parser.prog} {shlex.join(words)}"
    directory = Path(tempfile.mkdtemp(prefix="woodpecker-", dir=options.directory)).resolve()
    say(f"seed {options.seed}, data in {directory}")
    if chosen.launcher is None:
        code = _play(options, directory, again)
    else:
        code = chosen.launcher([sys.executable, "-m", module, *words, "--inside", str(directory)])
        if code and not (directory / "report.json").exists():
            say(f"  again: {again}")
    if code or options.keep:
        say(f"histories and data: {directory}")
    else:
        shutil.rmtree(directory)
    return code


def _play(options: argparse.Namespace, directory: Path, again: str) -> int:
    directory.mkdir(parents=True, exist_ok=True)
    run = Run(directory, Report(title=options.run, seed=options.seed, command=again))
    run.is_heavy, run.has_targets = options.heavy, not options.untimed
    chosen = SCENARIOS[options.run]
    if chosen.has_cluster:
        run.needed_clients = {one for one in ALL if HAS_KAFKA or one not in ONLY_KAFKA}
    names = [word.removeprefix("--").replace("-", "_") for word, _ in chosen.flags]
    function = partial(chosen.function, **{name: getattr(options, name) for name in names})
    # The report is printed first, because closing the loop waits for threads that may be stuck.
    with asyncio.Runner() as runner:
        report = runner.run(run.play(function))
        say(str(report))
        if report.details:
            say(json.dumps(report.details | {"broken": list(map(str, report.violations))}))
        (directory / "report.json").write_bytes(msgspec.json.encode(report))
    return 0 if report.is_good else 1
