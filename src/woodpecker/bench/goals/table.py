"""A row of the table of targets: what is to be reached, and what was measured."""

from dataclasses import dataclass

HEAD = ("| load | measured | limit or peer in the same run | target |", "|---|---|---|---|")


@dataclass(frozen=True, slots=True)
class Goal:
    """A figure and its target, which is None if the figure is only reported.

    The unit "" means a share of the limit, and "x" a multiple of it. For shares and rates such as
    " MB/s", the target is a minimum. For all other units it is a maximum.
    """

    what: str
    target: float | None
    unit: str = ""

    def is_met_by(self, value: float) -> bool:
        """Return whether ``value`` reaches the target."""
        if self.target is None:
            return True
        is_minimum = not self.unit or self.unit.endswith("/s")
        return value >= self.target if is_minimum else value <= self.target


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A measured goal. ``ours`` and ``limit`` show the figures behind ``value`` to people."""

    goal: Goal
    value: float
    ours: str = ""
    limit: str = ""

    def line(self) -> str:
        """Return the row in Markdown."""
        goal = self.goal
        value = _text(self.value, goal.unit)
        measured = f"{self.ours}, {value}" if self.ours else value
        target = "" if goal.target is None else _text(goal.target, goal.unit)
        if not goal.is_met_by(self.value):
            target += ", missed"
        cells = (goal.what, measured, self.limit, target)
        return "|" + "|".join(f" {cell} " if cell else " " for cell in cells) + "|"


def _text(value: float, unit: str) -> str:
    digits = 0 if value >= 20 else 2 if unit in ("", "x", " cores") else 1
    number = f"{value:,.{digits}f}"
    return f"${number}{unit[1:]}" if unit.startswith("$") else f"{number}{unit}"
