"""Every test runs somewhere: in the fast tier, among the promises, or in one share."""

from __future__ import annotations

import re

import pytest
from tests import shares
from tests.promises import PROMISED
from tests.shares import ROOT, Part
from tests.tiers import tiers_in

ROWS = shares.read_durations()


def test_every_file_with_long_tests_belongs_to_a_share():
    files = (path for path in ROOT.glob("tests/**/test_*.py") if tiers_in(path) != {"fast"})
    long = {path.relative_to(ROOT).as_posix() for path in files}
    shared = {part.name for share in shares.divide(ROWS) for part in share if part.is_file}
    new = " ".join(sorted(long - shared))
    assert not new, f"CI would never run these tests. Run: make durations ARGS='{new}'"
    gone = [name for name in shared if not (ROOT / name).exists()]
    assert not gone, "remove these files from tests/durations.txt"


def test_each_test_of_a_file_is_in_exactly_one_share():
    tests = [row.name for row in ROWS if row.is_file for _ in range(25)]
    included = zip(*(shares.select(share, tests) for share in shares.divide(ROWS)), strict=True)
    assert set(map(sum, included)) == {1}


def test_the_shares_are_similar_and_within_their_limit():
    seconds = [shares.seconds_of(share) for share in shares.divide(ROWS)]
    assert max(seconds) <= shares.SHARE_S
    # The last share takes what is left.
    assert min(seconds[:-1]) > max(seconds) / 2


def test_steps_needs_and_promises_exist():
    targets = re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert {row.name for row in ROWS if not row.is_file} <= set(targets)
    cases = re.findall(r"^    ([\w-]+)\)", (ROOT / ".ci/install").read_text(), re.MULTILINE)
    assert set(shares.needs_of(ROWS)) == shares.NEEDS.keys() == set(cases) - {"base"}
    for test in PROMISED:
        file, function = test.partition("[")[0].split("::")
        assert f"def {function}(" in (ROOT / file).read_text()


def test_the_commit_chooses_a_share_unless_one_is_named(monkeypatch):
    monkeypatch.setattr(shares, "first_seed", iter(range(30, 33)).__next__)
    assert [shares.numbers_of("", 3) for _ in range(3)] == [[1], [2], [3]]
    assert shares.numbers_of("2", 3) == [2]
    assert shares.numbers_of("all", 3) == [1, 2, 3]
    with pytest.raises(ValueError, match="choose from 1 to 3"):
        shares.numbers_of("4", 3)


def test_recording_keeps_needs_and_steps_and_drops_deleted_files(tmp_path):
    known, new = "tests/tiers.py", "tests/shares.py"
    path = tmp_path / "durations.txt"
    path.write_text(f"# Seconds\n 9 docs\n 5 tests/test_gone.py\n 7 {known} helm\n")
    shares.write_durations({known: 11.2, new: 3}, path)
    assert shares.read_durations(path) == [
        Part("docs", 9),
        Part(new, 3),
        Part(known, 12, ("helm",)),
    ]
