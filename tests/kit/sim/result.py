"""The result of one simulated run, for every kind of simulation."""

import traceback
from collections import Counter
from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True, kw_only=True)
class Result:
    """What a run did and found; plain data, so that it goes from process to process."""

    seed: int
    violations: list[str] = field(default_factory=list)
    injected: Counter[str] = field(default_factory=Counter)
    coverage: Counter[str] = field(default_factory=Counter)
    cpu_s: float = 0.0
    virtual_s: float = 0.0

    @property
    def is_good(self) -> bool:
        """Nothing was broken."""
        return not self.violations


def complaint_text(context: dict[str, Any]) -> str:
    """What the loop's handler was told: an exception that nobody took."""
    error = context.get("exception")
    text = "".join(traceback.format_exception(error)) if error is not None else ""
    return f"{context.get('message')}\n{text}"
