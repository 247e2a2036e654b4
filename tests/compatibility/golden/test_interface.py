"""Programs and scripts that were written against a released version find everything that they use."""

from __future__ import annotations

import base64
import json
import pickle
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.compatibility.golden.interface import interface
from tests.compatibility.golden.pickles import attributes

RECORDS = {
    "73890b9": "interface.json",
    "81fc9c8": "interface-81fc9c8.json",
    "27bd2caa": "interface-27bd2caa.json",
    "6b252928": "interface-6b252928.json",
    "e1653240": "interface-e1653240.json",  # 0.2.0
    "e1953cc0": "interface-e1953cc0.json",
    "06ecce13": "interface-06ecce13.json",  # 0.3.0
    "c91a35ef": "interface-c91a35ef.json",  # 0.4.0
    "b1a14c03": "interface-b1a14c03.json",  # 0.5.0
    "a67b9443": "interface-a67b9443.json",  # 0.6.0
}
BY_POSITION = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")


def recorded(commit):
    return json.loads(Path(__file__).with_name(RECORDS[commit]).read_text(encoding="utf-8"))


@pytest.fixture(params=RECORDS)
def released(request):
    return recorded(request.param)


@pytest.fixture(scope="module")
def today():
    return interface()


def broken_calls(before: list[list[Any]], now: list[list[Any]]) -> Iterator[str]:
    """What a call that was right may stumble over."""
    rest = {kind for _, kind, _ in now if kind.startswith("VAR_")}
    names = {name: (kind, may_lack) for name, kind, may_lack in now}
    order = [name for name, kind, _ in now if kind in BY_POSITION]
    for place, (name, kind, might_lack) in enumerate(before):
        if kind.startswith("VAR_"):
            if kind not in rest:
                yield f"*{name} is gone"
            continue
        if name not in names:
            if rest != {"VAR_POSITIONAL", "VAR_KEYWORD"}:
                yield f"{name} is gone"
            continue
        if kind in BY_POSITION and order[place : place + 1] != [name]:
            yield f"{name} is not number {place + 1} any more"
        if might_lack and not names[name][1]:
            yield f"{name} cannot be left out any more"
    known = {name for name, _, _ in before}
    for name, kind, may_lack in now:
        if name not in known and not may_lack and not kind.startswith("VAR_"):
            yield f"{name} is new and must be given"


def test_python(released, today) -> None:
    faults = []
    for name, before in released["python"].items():
        if name not in today["python"]:
            faults.append(f"{name} is gone")
        elif before is not None:
            now = today["python"][name]
            faults += [f"{name}: {fault}" for fault in broken_calls(before, now or [])]
    assert faults == []


def test_commands_and_flags(released, today) -> None:
    everywhere = set(today["commands"]["woodpecker"]) | {
        *("--store", "--metadata", "--buffer", "--output", "-o", "--debug"),
    }
    assert {
        command: lost
        for command, flags in released["commands"].items()
        if (lost := set(flags) - set(today["commands"].get(command, ())) - everywhere)
        or command not in today["commands"]
    } == {}


def test_settings(released, today) -> None:
    assert set(released["settings"]) <= set(today["settings"])


def lost_names(before, now):
    """For each entry of a release, the names that it no longer has."""
    return {
        entry: sorted(set(names) - set(now.get(entry, ())))
        for entry, names in before.items()
        if entry not in now or not set(names) <= set(now[entry])
    }


def test_json_fields(released, today) -> None:
    assert len(released["documents"]) > 40
    assert lost_names(released["documents"], today["documents"]) == {}


@pytest.mark.parametrize("protocol", ["http", "grpc"])
@pytest.mark.parametrize("commit", list(RECORDS)[1:])
def test_routes_and_messages(commit, protocol, today) -> None:
    before = recorded(commit)[protocol]
    assert len(before) > 40
    assert lost_names(before, today[protocol]) == {}


@pytest.mark.parametrize("commit", RECORDS)
def test_pickles(commit) -> None:
    values = json.loads(Path(__file__).with_name(f"pickles-{commit}.json").read_text())
    assert "Position" in values
    for name, stored in values.items():
        value = pickle.loads(base64.b64decode(stored["pickle"]))
        assert type(value).__name__ == name
        # Reading every attribute also shows that those of later versions have a value.
        now = attributes(value)
        plain = {key: text for key, text in stored["attributes"].items() if text[-1] not in ")]"}
        assert {key: now[key] for key in plain} == plain
        if name in ("Message", "SharedMessage"):
            assert value.partition_number == value.partition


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
