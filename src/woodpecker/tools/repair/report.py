"""What a repair tells the operator."""

from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.recovery_holds import RecoveryHold


@dataclass(slots=True, kw_only=True)
class Findings:
    """Sentences about what a repair changes, what it cannot know, and what it cannot repair."""

    changes: list[str] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    holds: list[RecoveryHold] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def add(self, other: Findings) -> None:
        """Append the findings of another step."""
        self.changes += other.changes
        self.unknown += other.unknown
        self.problems += other.problems
        self.holds += other.holds
        self.warnings += other.warnings
