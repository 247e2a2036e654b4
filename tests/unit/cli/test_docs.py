"""``woodpecker docs``: the pages, from a clone and from a wheel."""

from pathlib import Path

from tests.unit.cli.kit import Cli

PAGES = Path(__file__).parents[3] / "docs"


def test_pages_are_listed_and_printed_as_they_are() -> None:
    cli = Cli(None)
    rows = cli.json("docs")
    assert {row["page"] for row in rows} == {
        "changelog",
        *(one.stem for one in PAGES.glob("*/*.md")),
    }
    assert "Retention" in next(row for row in rows if row["page"] == "logs")["sections"]
    assert b"operations" in cli.ok("docs")
    assert cli.ok("docs", "logs") == (PAGES / "guides/logs.md").read_bytes()
    for name in ("changelog", "CHANGELOG.md"):
        assert cli.ok("docs", name) == (PAGES.parent / "CHANGELOG.md").read_bytes()


def test_a_page_that_is_not_there_names_those_that_are() -> None:
    assert "cluster" in Cli(None).fails(4, "docs", "nonsense")
