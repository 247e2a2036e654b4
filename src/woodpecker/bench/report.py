"""What a bench run found: rows of figures, as JSON and as lines for people."""

import json
import os
import platform
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field

from woodpecker.bench.figures import change
from woodpecker.errors import InvalidRequest

FORMAT = 1
FAILED = "failed: "  # A note that begins like this makes the exit code 1.
_PLAIN = {
    "pairs", "creates", "gets", "lists", "peak_rss_mb", "open_fds", "late", "missed", "tasks",
    "node_fds", "node_syncs", "errors", "slowed", "sick_members", "reopened_logs",
    "coordinator_changes", "failed", "lost", "joined", "acked", "unacked", "compared", "times",
    "producers",
}  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One measurement. ``figures`` carry their unit in the name; ``limit`` is the back end's own.

    ``ratio``: ours to the limit, the median of pairs; for latencies below 1 is better, else above.
    """

    name: str
    figures: Mapping[str, float]
    limit: Mapping[str, float] = field(default_factory=dict)
    ratio: float | None = None
    note: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """All rows of one run and what the machine was doing."""

    command: str
    store: str
    rows: Sequence[Row]
    load_average: Sequence[float]
    machine: str = field(default_factory=lambda: f"{platform.machine()}, {os.cpu_count()} cpus")
    python: str = field(default_factory=platform.python_version)
    format: int = FORMAT
    build: str = ""  # of the interpreter, see host.machine; "": an older report
    loop: str = ""  # "asyncio" or "uvloop"


def has_failed(report: Report) -> bool:
    """Return whether any row notes a failure."""
    return any(row.note.startswith(FAILED) for row in report.rows)


def to_json(report: Report) -> str:
    """One JSON document on one line."""
    return json.dumps(asdict(report))


def from_json(text: str, *, where: str) -> Report:
    """Raises: InvalidRequest: not a report of this format."""
    try:
        fields = json.loads(text)
        if fields["format"] != FORMAT:
            raise InvalidRequest(
                f"{where} has format {fields['format']}, this version reads {FORMAT}"
            )
        rows = [Row(**row) for row in fields.pop("rows")]
        return Report(rows=rows, **fields)
    except (ValueError, TypeError, KeyError) as error:
        raise InvalidRequest(f"{where} is not a report of `woodpecker bench`: {error}") from error


def heading(report: Report) -> list[str]:
    """Return the lines that say what was measured, and on which machine."""
    load = " ".join(f"{value:.2f}" for value in report.load_average)
    return [
        f"bench {report.command} on {report.store}",
        f"{report.machine}, {_interpreter(report)}, load average {load}",
        *_doubts(report),
    ]


def lines(report: Report) -> list[str]:
    """For people: a row a line, its limit below it."""
    return [*heading(report), *(line for row in report.rows for line in row_lines(row))]


def row_lines(row: Row) -> list[str]:
    """Return the text of one row."""
    ratio = "" if row.ratio is None else f"  ratio {row.ratio:.2f}"
    found = [f"{row.name:<40} {_figures(row.figures)}{ratio}"]
    if row.limit:
        found.append(f"{'  limit':<40} {_figures(row.limit)}")
    if row.note:
        found.append(f"{'':<4}{row.note}")
    return found


def _interpreter(report: Report) -> str:
    parts = (f"Python {report.python}", f"{report.build} build", report.loop)
    return ", ".join(filter(None, parts) if report.build else parts[:1])


def _doubts(report: Report) -> list[str]:
    """What makes these figures worse than the machine could do."""
    cpus = os.cpu_count() or 1
    doubts = {
        "this Python was built without optimisation: expect a fifth more processor time than with that of a "
        "distribution": report.build == "plain",
        "plain asyncio: --uvloop takes less processor time (extra: fast)": report.loop == "asyncio",
        "the machine was busy before the run began": report.load_average[0] > cpus / 2,
    }
    return [f"    note: {doubt}" for doubt, holds in doubts.items() if holds]


def compare(old: Report, new: Report) -> list[str]:
    """What has changed between two runs, rows of the same name side by side; ratios first."""
    before = {row.name: row for row in old.rows}
    found = []
    for row in new.rows:
        if row.name not in before:
            continue
        was = before[row.name]
        changes = change(was.figures, row.figures)
        if was.ratio and row.ratio:
            changes = {"ratio": row.ratio / was.ratio - 1, **changes}
        text = "  ".join(f"{name} {value:+.0%}" for name, value in changes.items())
        found.append(f"{row.name:<40} {text}")
    return found or ["the two reports have no row in common"]


def _figures(figures: Mapping[str, float]) -> str:
    return "  ".join(f"{_text(name, value)} {name}" for name, value in figures.items())


def _text(name: str, value: float) -> str:
    if name.startswith("usd"):
        return f"{value:.5f}"
    if name in _PLAIN or value >= 1000:
        return f"{value:,.0f}"
    return f"{value:.3f}" if value < 10 else f"{value:.1f}"
