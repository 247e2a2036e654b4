"""The reference says of every kind of record in the metadata whether a repair brings it back."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src/woodpecker"
# Members read this key to test the store, and nobody writes it.
NEVER_WRITTEN = {"meta/probe"}


def kinds_in_source():
    """Return the first two parts of each key that the product spells out."""
    found = set()
    for file in SOURCE.rglob("*.py"):
        if not file.is_relative_to(SOURCE / "testing"):
            text = re.sub(r"\{(\w+\.)?ROOT\}", "stream/", file.read_text())
            found.update(re.findall(r'"((?:meta|stream)/[\w-]+/?)', text))
    return found - NEVER_WRITTEN


def outcomes_in_reference():
    lines = (ROOT / "docs/reference/metadata-records.md").read_text().splitlines()
    rows = [line.split("|") for line in lines if line.startswith("| `")]
    return {key: row[3].strip() for row in rows for key in re.findall("`(.+?)`", row[1])}


def test_every_kind_of_record_has_an_outcome():
    outcomes = outcomes_in_reference()
    assert outcomes.keys() == kinds_in_source(), "decide what a repair does with a new record"
    assert set(outcomes.values()) == {"returns", "renewed", "lost"}
