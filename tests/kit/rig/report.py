"""The result of a run."""

import sys
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from tests.kit.history.violation import Violation

HOPELESS = 20


@dataclass(slots=True, kw_only=True)
class Report:
    """What a run did and found."""

    title: str
    seed: int
    command: str
    seconds: float = 0.0
    counts: Counter[str] = field(default_factory=Counter)
    violations: list[Violation] = field(default_factory=list)
    table: str = ""  # for people; details: for programs
    details: dict[str, Any] = field(default_factory=dict)

    @property
    def is_good(self) -> bool:
        """Whether nothing was broken."""
        return not self.violations

    @property
    def is_hopeless(self) -> bool:
        """Whether going on makes no sense."""
        return len(self.violations) >= HOPELESS

    def fail(self, rule: str, text: str) -> None:
        """Something is wrong that no history shows."""
        self.violations.append(Violation(rule=rule, text=text))

    def __str__(self) -> str:
        lines = [f"{self.title}: seed {self.seed}, {self.seconds:.0f} s"]
        if self.table:
            lines.append(self.table)
        lines += [f"  {count:9,}  {what}" for what, count in sorted(self.counts.items())]
        lines += [f"  BROKEN {violation}" for violation in self.violations]
        lines.append("  all invariants hold" if self.is_good else f"  again: {self.command}")
        return "\n".join(lines)


def say(text: str) -> None:
    """Tell the person who runs it."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
