"""Programs that follow the user docs find everything that they use, or an upgrade step.

A break is deliberate if a row of the changelog's table of upgrade steps names it in backticks. For an argument, the
row must name its function or class too.
"""

import base64
import json
import pickle
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.compatibility.golden.interface import ROOT, interface

from woodpecker.streaming import Position

HERE = Path(__file__).parent
TABLE = "| What now behaves differently | Upgrade step |"
RECORDS = {"0.6.0": "interface.json", "0.7.0": "interface-5465d469.json"}
BY_POSITION = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
GLOBAL_FLAGS = {"--store", "--metadata", "--buffer", "--output", "-o", "--debug"}
POSITIONS = json.loads((HERE / "pickled-positions.json").read_text(encoding="utf-8"))

# The words that a row must name, and what broke.
Break = tuple[set[str], str]


def words(text: str) -> set[str]:
    return set(re.findall(r"[\w-]+", text))


def upgrade_steps(changelog: str, since: str) -> list[set[str]]:
    """The words in backticks of each row that has a step, in the tables of later versions."""
    later = changelog[: changelog.index(f"\n## {since}\n")]
    tables = "".join(rest.partition("\n\n")[0] for rest in later.split(TABLE)[1:])
    rows = re.findall(r"^\| .+ \| \S.* \|$", tables, re.MULTILINE)
    return [words(" ".join(re.findall(r"`([^`]+)`", row))) for row in rows]


def without_a_step(breaks: Iterator[Break], changelog: str, since: str) -> list[str]:
    rows = upgrade_steps(changelog, since)
    return [what for names, what in breaks if not any(names <= row for row in rows)]


def broken_calls(before: list[list[Any]], now: list[list[Any]]) -> Iterator[tuple[str, str]]:
    """Each argument that a call that was right may stumble over, and why."""
    rest = {kind for _, kind, _ in now if kind.startswith("VAR_")}
    names = {name: (kind, may_lack) for name, kind, may_lack in now}
    order = [name for name, kind, _ in now if kind in BY_POSITION]
    for place, (name, kind, might_lack) in enumerate(before):
        if kind.startswith("VAR_"):
            if kind not in rest:
                yield name, "is gone"
            continue
        if name not in names:
            if rest != {"VAR_POSITIONAL", "VAR_KEYWORD"}:
                yield name, "is gone"
            continue
        if kind in BY_POSITION and order[place : place + 1] != [name]:
            yield name, f"is not number {place + 1} any more"
        if might_lack and not names[name][1]:
            yield name, "cannot be left out any more"
    known = {name for name, _, _ in before}
    for name, kind, may_lack in now:
        if name not in known and not may_lack and not kind.startswith("VAR_"):
            yield name, "is new and must be given"


def broken_python(before: dict[str, Any], now: dict[str, Any]) -> Iterator[Break]:
    for name, signature in before.items():
        owner, _, short = name.rpartition(".")
        if name not in now:
            # The members of a class go with it.
            if owner in now or owner not in before:
                yield {short}, f"{name} is gone"
        elif signature is not None:
            for argument, why in broken_calls(signature, now[name] or []):
                yield {short, argument}, f"{name}: {argument} {why}"


def lost_names(before: dict[str, list[str]], now: dict[str, list[str]]) -> Iterator[Break]:
    """The commands, documents, routes or messages that went, and the flags or fields of the others."""
    for entry, names in before.items():
        if entry not in now:
            yield words(entry) - {"woodpecker"}, f"{entry} is gone"
            continue
        for name in sorted(set(names) - set(now[entry])):
            yield words(name.partition(" = ")[0]), f"{entry}: {name} is gone"


def breaks(before: dict[str, Any], now: dict[str, Any]) -> Iterator[Break]:
    yield from broken_python(before["python"], now["python"])
    everywhere = {*now["commands"]["woodpecker"], *GLOBAL_FLAGS}
    commands = {name: [*flags, *everywhere] for name, flags in now["commands"].items()}
    yield from lost_names(before["commands"], commands)
    yield from lost_names({"settings": before["settings"]}, {"settings": now["settings"]})
    for part in ("documents", "http", "grpc"):
        yield from lost_names(before[part], now[part])


@pytest.mark.parametrize("version", RECORDS)
def test_every_break_has_an_upgrade_step(version) -> None:
    promised = json.loads((HERE / RECORDS[version]).read_text(encoding="utf-8"))
    assert all(len(part) > 40 for part in promised.values())
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    assert without_a_step(breaks(promised, interface()), changelog, version) == []


@pytest.mark.parametrize(
    ("row", "unexplained"),
    [
        ("| `log.trim` has no `hard`, and `up` no `--open`. | Leave them out. |", 0),
        ("| `trim` stops at cursors. | Remove `hard=True`. |", 1),
        ("| `hard` is gone, and so is `--open-all`. | Leave them out. |", 2),
        ("| `trim` has no hard, and up no --open. | Leave them out. |", 2),
        ("| `trim` has no `hard`, and `up` no `--open`. |  |", 2),
        ("\n## 0.1\n\n" + TABLE + "\n|---|---|\n| `trim(hard)`, `--open` | Leave them out. |", 2),
    ],
)
def test_only_a_row_that_names_a_break_excuses_it(row, unexplained) -> None:
    found = [
        *broken_python({"wp.Log.trim": [["hard", "KEYWORD_ONLY", True]]}, {"wp.Log.trim": []}),
        *lost_names({"woodpecker up": ["--open"]}, {"woodpecker up": []}),
    ]
    changelog = f"# Changes\n\n## 0.2\n\n{TABLE}\n|---|---|\n{row}\n\n## 0.1\n"
    assert len(without_a_step(iter(found), changelog, "0.1")) == unexplained


@pytest.mark.parametrize("commit", POSITIONS)
def test_a_position_that_a_release_pickled_loads(commit) -> None:
    stored = POSITIONS[commit]
    position = pickle.loads(base64.b64decode(stored["pickle"]))
    assert {name: repr(getattr(position, name)) for name in stored["attributes"]} == stored[
        "attributes"
    ]
    assert Position.from_string(position.to_string()) == position


def test_each_way_to_break_a_call_is_found() -> None:
    before = [["a", "POSITIONAL_OR_KEYWORD", False], ["b", "KEYWORD_ONLY", True]]
    assert list(broken_calls(before, before)) == []
    for now in (
        [["b", "KEYWORD_ONLY", True]],
        [["x", "POSITIONAL_OR_KEYWORD", True], *before],
        [before[0], ["b", "KEYWORD_ONLY", False]],
        [*before, ["c", "KEYWORD_ONLY", False]],
    ):
        assert list(broken_calls(before, now))
