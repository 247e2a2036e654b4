"""What a check of the mirror can find, and how a user overrides a single finding."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Finding:
    """One way in which a topic, a group or a user would fare differently here than in the source.

    Attributes:
        kind: A short name that scripts can rely on, such as ``gaps``.
        subject: The name of the topic, group or user.
        problem: What would go wrong.
        remedy: What the operator can do about it.
    """

    kind: str
    subject: str
    problem: str
    remedy: str

    @property
    def key(self) -> str:
        """The value of ``--allow`` that overrides this finding."""
        return f"{self.kind}:{self.subject}"
