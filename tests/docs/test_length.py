"""The manual stays short. Make room by removing repetition, never by squeezing sentences."""

import re
from pathlib import Path

import pytest
from tests.docs.pages import ROOT, tours

MANUAL = sorted(ROOT.glob("docs/**/*.md"))
GUIDES = sorted(ROOT.glob("docs/guides/*.md"))


def words(page: Path) -> int:
    """Count prose, without blocks of code and the bars of tables."""
    prose = re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
    return sum(any(map(str.isalnum, word)) for word in prose.split())


def test_the_readme():
    assert words(ROOT / "README.md") <= 1_000


def test_the_tours_of_packages():
    assert not [package for package, tour in tours().items() if len(tour.split()) > 500]


@pytest.mark.parametrize("guide", GUIDES, ids=lambda guide: guide.stem)
def test_a_guide(guide):
    assert words(guide) <= 1_200


def test_every_page_is_a_guide_or_reference_with_a_name_of_its_own():
    assert {page.parent for page in MANUAL} == {ROOT / "docs/guides", ROOT / "docs/reference"}
    assert len({page.stem for page in MANUAL}) == len(MANUAL)
