"""What a repair leaves on hold, because it cannot know whether resuming it would be safe."""

from __future__ import annotations

from woodpecker.lazy_dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryHold:
    """One hold, as ``repair``, ``status`` and the console show it.

    Attributes:
        kind: ``journals``, ``retention`` or ``logins``.
        log: the log that it concerns, or "" for the whole store.
        text: whole sentences that say what is on hold, and why.
        command: the command that lifts it.
    """

    kind: str
    log: str = ""
    text: str
    command: str
