"""Draws a lasting load as SVG, with one small chart over time for each figure."""

import math
from collections.abc import Iterator, Mapping, Sequence
from html import escape

from woodpecker.bench.plot import COLOURS, Point
from woodpecker.bench.report import Report
from woodpecker.errors import InvalidRequest

WIDTH, LEFT, RIGHT = 720, 56, 690
TITLE_HEIGHT, CHART_HEIGHT, AXIS_HEIGHT, LEGEND_HEIGHT = 32, 48, 30, 16
MOST_TIME_MARKS = 6
STYLE = "text{font:12px sans-serif;fill:#555}.title{font-weight:bold;fill:#222}path{fill:none}"
# Each figure with its title, and the divisor that gives the title's unit.
CHARTS = {
    "mb_s": ("Acknowledged, MB/s", 1),
    "acked_s": ("Acknowledged, messages a second", 1),
    "slowest_s": ("Read by the slowest group, messages a second", 1),
    "commits_s": ("Commits a second", 1),
    "transactions_s": ("Transactions a second", 1),
    "p99_ms": ("Latency (p99), seconds", 1000),
    "debt_mb": ("Waiting for the archive, MB", 1),
    "memory_mb": ("Server's memory, MB", 1),
    "stored_mb": ("Stored, GB", 1000),
}


def lasting_svg(report: Report) -> str:
    """Return the image, with a line for each server. Raises: InvalidRequest: nothing was measured."""
    servers: dict[str, list[Mapping[str, float]]] = {}
    for row in report.rows:
        if "second" in row.figures:
            servers.setdefault(row.name.rpartition(", ")[0], []).append(row.figures)
    if not servers:
        raise InvalidRequest("nothing to draw: the run has no figures over time")
    end_s = max(rows[-1]["second"] for rows in servers.values())
    parts, y = list[str](), 0
    for number, name in enumerate(servers if len(servers) > 1 else ()):
        y += LEGEND_HEIGHT
        parts.append(_text(RIGHT, y, name, f'text-anchor="end" style="fill:{_colour(number)}"'))
    for figure, (title, unit) in CHARTS.items():
        lines = [
            [(one["second"] / end_s, one[figure] / unit) for one in rows if figure in one]
            for rows in servers.values()
        ]
        if any(lines):
            y += TITLE_HEIGHT + CHART_HEIGHT
            parts += _chart(title, lines, y)
    size = f'width="{WIDTH}" height="{y + AXIS_HEIGHT}" viewBox="0 0 {WIDTH} {y + AXIS_HEIGHT}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size}><style>{STYLE}</style>'
    paper = '<rect width="100%" height="100%" fill="#fff"/>'
    return "\n".join([head, paper, *parts, *_time_axis(end_s, y), "</svg>\n"])


def _chart(title: str, lines: Sequence[Sequence[Point]], bottom: int) -> Iterator[str]:
    highest = max(value for line in lines for _, value in line)
    most, top = _round_up(highest or 1, (1, 1.5, 2, 3, 4, 6, 8)), bottom - CHART_HEIGHT
    yield _text(LEFT, top - 8, title, 'class="title"')
    for value, y in ((0, bottom), (most, top)):
        yield f'<path stroke="#ddd" d="M{LEFT} {y}H{RIGHT}"/>'
        yield _text(LEFT - 8, y + 4, f"{value:,g}", 'text-anchor="end"')
    for number, line in enumerate(lines):
        points = [f"{_x(at)} {bottom - CHART_HEIGHT * value / most:.1f}" for at, value in line]
        if points:
            yield f'<path stroke="{_colour(number)}" stroke-width="1.5" d="M{"L".join(points)}"/>'


def _time_axis(end_s: float, y: int) -> Iterator[str]:
    end, unit = (end_s / 60, "min") if end_s >= 180 else (end_s, "s")
    step = _round_up(end / MOST_TIME_MARKS, (1, 2, 5))
    for number in range(int(end / step) + 1):
        x = _x(number * step / end)
        yield f'<path stroke="#999" d="M{x} {y}v4"/>'
        yield _text(x, y + 18, f"{number * step:g} {unit}", 'text-anchor="middle"')


def _round_up(value: float, factors: Sequence[float]) -> float:
    decade = 10.0 ** math.floor(math.log10(value))
    return next((one * decade for one in factors if one * decade >= value), 10 * decade)


def _x(share: float) -> float:
    return round(LEFT + (RIGHT - LEFT) * share, 1)


def _colour(number: int) -> str:
    return COLOURS[number % len(COLOURS)]


def _text(x: float, y: float, text: str, attributes: str) -> str:
    return f'<text x="{x}" y="{y}" {attributes}>{escape(text)}</text>'
