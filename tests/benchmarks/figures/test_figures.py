"""The pages show the saved figures, and only sound runs of one version and machine are saved."""

import json
import re
from io import StringIO

import pytest
from benchmarks.figures import __main__ as command
from benchmarks.figures import parts, programs, results
from benchmarks.figures.drawing import (
    MARKED,
    MISSING,
    UNSETTLED,
    Cell,
    Extra,
    Figure,
    KafkaCell,
    Section,
    Table,
    redrawn,
)
from benchmarks.figures.results import RESULTS, Failed
from benchmarks.figures.tables import BLOCKS, PAGES, SERVER, TABLES
from benchmarks.interfaces.client import WAYS
from benchmarks.lasting.bucket import GO, NEEDS_GO
from rich.console import Console
from rich.markdown import Markdown

ORIGIN = {
    "version": "1.0.dev0", "commit": "abc", "processor": "P", "cores": 2, "python": "3.11.2",
    "build": "plain", "kafka": "4.0.0", "pulsar": "4.0.0",
}  # fmt: skip
BILL = {"runs": [{"usd": 500, "p50_ms": 100, "p99_ms": 200}], "notes": []}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_has_the_saved_figures(page):
    text = page.read_text(encoding="utf-8")
    assert text == redrawn(text, BLOCKS, results.load(RESULTS)), "run: make figures ARGS=--draw"


def test_the_saved_figures_are_of_one_version_and_machine():
    assert not results.is_mixed(part["origin"] for part in results.load(RESULTS).values())


def test_the_page_has_every_table_and_each_figure_of_the_readme():
    page, readme = ({found[2] for found in MARKED.finditer(p.read_text("utf-8"))} for p in PAGES)
    assert page == {*TABLES, "origin"}
    assert readme - page == {"server"}
    shown = [cell for table in TABLES.values() for row in table.rows for cell in row]
    assert [cell for _, *cells in SERVER.rows for cell in cells if cell not in shown] == []
    assert set(command.USED) <= parts.PARTS.keys()


def test_a_terminal_shows_the_tables_without_their_markers():
    console = Console(file=StringIO(), width=200)
    console.print(Markdown(redrawn("<!-- figures: cost -->\n<!-- end -->\n", BLOCKS, {})))
    assert "Cost a month" in console.file.getvalue()
    assert "<!--" not in console.file.getvalue()


def test_figures_have_three_digits_at_most():
    texts = [f"{Figure(value)}" for value in (0.264, 4.66, 9.999, 65.2, 277.4, 56_234)]
    assert texts == ["0.26", "4.7", "10", "65", "277", "56,200"]


def part(*rates, seconds=36, notes=()):
    runs = [{"mb_s": rate} for rate in rates]
    return {"runs": runs, "notes": notes, "settings": {"seconds": seconds}}


def test_a_cell_has_the_median_and_marks_a_rate_that_did_not_settle():
    cell = Cell("x", "{mb_s}", judged=True)
    assert cell.text({"x": part(900, 200, 300)}) == "300"
    assert cell.text({"x": part(300, notes=["the debt still grew"])}) == f"300 {UNSETTLED}"
    assert cell.text({}) == "not measured"


@pytest.mark.parametrize(
    ("mb_s", "seconds", "is_shown"), [(200, 36, False), (400, 36, True), (200, 150, True)]
)
def test_a_cold_kafka_is_not_shown_to_lose(mb_s, seconds, is_shown):
    saved = {"x/new": part(300), "x/anchor": part(mb_s, seconds=seconds)}
    assert (str(mb_s) in KafkaCell("x", "mb_s", "").text(saved)) == is_shown


@pytest.mark.parametrize(
    ("verdicts", "text"),
    [((True, True), "400"), ((True, False), "400, and perhaps more once it is warm")],
)
def test_a_short_run_of_kafka_counts_as_warm_only_if_each_warm_up_has_settled(verdicts, text):
    saved = {"x/new": part(300), "x/synced": part(400, 400)}
    for run, is_warm in zip(saved["x/synced"]["runs"], verdicts, strict=True):
        run["is_warm"] = is_warm
    assert KafkaCell("x", "mb_s", "", "synced").text(saved) == text


def test_a_rate_of_kafka_that_did_not_settle_is_marked_too():
    saved = {"x/new": part(300), "x/anchor": part(200, seconds=150, notes=["it still dropped"])}
    assert KafkaCell("x", "mb_s", "").text(saved) == f"200 {UNSETTLED}"


def test_kafka_warms_up_for_every_cell_and_syncs_beside_each_that_does_not():
    cells = [cell for table in TABLES.values() for row in table.rows for cell in row]
    kafka = [cell for cell in cells if isinstance(cell, KafkaCell)]
    assert {cell.part for cell in kafka} == {
        f"{cell.case}/{system}" for cell in kafka for system in ("anchor", "synced")
    }
    assert all(parts.PARTS[cell.part].case.kafka_warm_up_s for cell in kafka)


def test_an_extra_column_appears_with_its_first_figure():
    rows = [(Cell("a", "{mb_s}"), Cell("b", "{mb_s}")), ("", Cell("c", "{mb_s}"))]
    table = Table(("A", Extra("B")), rows)
    assert table.text({"a": part(10)}) == "| A |\n|---|\n| 10 |\n| |"
    assert table.text({"b": part(20)}) == (
        f"| A | B |\n|---|---|\n| {MISSING} | 20 |\n| | {MISSING} |"
    )


def test_a_section_appears_with_its_first_figure():
    page = "<!-- figures: new -->\n<!-- end -->\n"
    blocks = {"new": Section("New", "Prose.", Table(("A",), [(Cell("a", "{mb_s}"),)]))}
    assert redrawn(page, blocks, {"other": part(10)}) == page
    assert "\n## New\n\nProse.\n\n| A |\n|---|\n| 10 |\n" in redrawn(page, blocks, {"a": part(10)})


def test_the_links_of_the_sections_lead_to_pages():
    sections = [table for table in TABLES.values() if isinstance(table, Section)]
    prose = " ".join(one for section in sections for one in section.pieces if isinstance(one, str))
    links = re.findall(r"\]\(([^)#]+)#?([^)]*)\)", prose)
    assert links
    for name, anchor in links:
        text = PAGES[0].with_name(name).read_text("utf-8").lower()
        assert not anchor or f"# {anchor.replace('-', ' ')}\n" in text


def test_the_shown_interfaces_exist_and_do_the_job_of_their_rows():
    for job, cases in programs.WAYS.items():
        for name, shape in cases:
            way = WAYS[name]
            assert (way.job, way.is_for_logs, way.fits(shape)) == (job, not shape.partitions, True)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(not GO, reason=NEEDS_GO)
@pytest.mark.parametrize("name", [name for name in programs.PARTS if name != "conditions/swaps"])
def test_another_program_gives_all_the_figures_of_its_table(name, tmp_path):
    """The part that is left out needs NATS, which no test installs."""
    assert command.main([name, "--scale=0.03", "--results", str(tmp_path / "trial.json")]) == 0


def test_a_peer_that_is_missing_gives_no_figure():
    assert parts.number_in("Redis 7.0.15: 52,300/s; NATS", after=r"Redis [\d.]+: ") == 52_300
    with pytest.raises(Failed):
        parts.number_in("Redis: not measured: install 7.0", after=r"Redis [\d.]+: ")


class Trial:
    """Runs the command on a file of its own, with ``answers`` in place of the benchmarks."""

    def __init__(self, folder):
        self.file, self.answers, self.measured = folder / "results.json", {}, []

    def __call__(self, *words):
        self.measured = []
        return command.main([*words, "--results", str(self.file)])

    def measure(self, name, _scale):
        self.measured.append(name)
        if isinstance(answer := self.answers.get(name, BILL), BaseException):
            raise answer
        return answer

    @property
    def saved(self):
        return results.load(self.file)


@pytest.fixture
def trial(tmp_path, monkeypatch):
    trial = Trial(tmp_path)
    monkeypatch.setattr(command, "measure_in_child", trial.measure)
    monkeypatch.setattr(results, "origin", lambda: ORIGIN)
    return trial


def test_it_resumes_and_repeats_only_what_is_named(trial):
    trial.answers = {"cost/limited": KeyboardInterrupt()}
    with pytest.raises(KeyboardInterrupt):
        trial("cost")
    trial.answers = {}
    assert trial("cost") == 0
    assert trial.measured == ["cost/limited"]
    assert trial("cost/limited", "--again") == 0
    assert (trial.measured, len(trial.saved)) == (["cost/limited"], 2)
    assert (trial("--draw"), trial.measured) == (0, [])


@pytest.mark.parametrize("answer", [Failed("no server"), {"runs": [{"usd": 1}], "notes": []}])
def test_a_part_that_fails_leaves_no_figure(trial, answer):
    trial("cost")
    trial.answers = {"cost/limited": answer}
    assert trial("cost", "--again") == "these parts failed: cost/limited"
    assert set(trial.saved) == {"cost/defaults"}


def test_another_machine_must_measure_everything(trial, monkeypatch):
    trial("cost/defaults")
    monkeypatch.setattr(results, "origin", lambda: ORIGIN | {"version": "1.0"})
    assert trial("cost/limited") == 0
    monkeypatch.setattr(results, "origin", lambda: ORIGIN | {"processor": "Q"})
    with pytest.raises(SystemExit, match="another version or machine"):
        trial("cost/limited", "--again")
    assert set(trial.saved) == {"cost/defaults", "cost/limited"}


def test_a_shortened_run_cannot_reach_the_pages():
    with pytest.raises(SystemExit):
        command.parse(["--scale", "0.1"])


def test_it_takes_over_only_sound_runs_of_the_present_length(trial, tmp_path):
    def run(case, mb_s, **changes):
        key = {"case": case, "system": "anchor", **parts.PARTS[f"{case}/anchor"].settings(1)}
        return key | {"figures": {"mb_s": mb_s}, "notes": [], "errors": []} | changes

    runs = [
        run("flood-disk", 1), run("flood-disk", 2, system="old"), run("flood-disk", 3, seconds=0.5),
        run("own-bucket", 4), run("own-bucket", 5, errors=["a client failed"]),
    ]  # fmt: skip
    (file := tmp_path / "runs.json").write_text(json.dumps(runs))
    assert trial("--runs", str(file), "--draw") == "these parts failed: own-bucket/anchor"
    assert {name: one["runs"] for name, one in trial.saved.items()} == {
        "flood-disk/anchor": [{"mb_s": 1}]
    }
