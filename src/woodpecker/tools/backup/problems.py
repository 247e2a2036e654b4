"""Reports everything that went wrong in a backup or a restore, which go on after a problem."""

import logging
from collections.abc import Sequence

from woodpecker.errors import (
    AlreadyExists,
    Corrupt,
    InvalidRequest,
    NotFound,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.rules.staleness import is_damage
from woodpecker.tools.backup.index import Backup

MOST_NAMED = 20

_log = logging.getLogger("woodpecker.backup")


class Losses:
    """Stops the restore of one log or channel that would lack something, unless that is accepted."""

    def __init__(self, what: str, *, is_accepted: bool) -> None:
        self._what = what
        self._is_accepted = is_accepted

    def note(self, summary: str, problems: Sequence[WoodpeckerError]) -> None:
        """Raise an error for the problems, if there are any, or warn of them."""
        if problems and not self._is_accepted:
            raise as_one(summary, problems, "To restore it all the same, add --accept-loss")
        if problems:
            _log.warning("accepted for %s: %s", self._what, as_one(summary, problems))

    def check_whole(self, backup: Backup, log: str) -> None:
        """Do the same if the backup says that it has only a part of a log."""
        if log in backup.short_logs:
            problems = [Corrupt(problem, where=log) for problem in backup.lacks]
            self.note(f"the backup has only a part of log {log!r}", problems)

    def check_moment(self, backup: Backup) -> None:
        """Do the same if a channel may not fit the others, because the backup had no cut."""
        if backup.caveat:
            self.note("it may be inconsistent", [Corrupt(backup.caveat, where=self._what)])


def texts_of(problems: Sequence[WoodpeckerError]) -> tuple[str, ...]:
    """Describe the problems, in a bounded number of lines."""
    texts = tuple(dict.fromkeys(map(str, problems)))
    if len(texts) <= MOST_NAMED:
        return texts
    return (*texts[:MOST_NAMED], f"and {len(texts) - MOST_NAMED} more")


def advice_for(problems: Sequence[WoodpeckerError]) -> str:
    """Say what to do about the damage that a backup has found in the store, if there is any."""
    if not any(map(is_damage, problems)):
        return ""
    return (
        "Recover what is damaged, or delete and restore it, which loses what was written to it "
        "since the last good backup: see `woodpecker docs recovery`"
    )


def as_one(summary: str, problems: Sequence[WoodpeckerError], advice: str = "") -> WoodpeckerError:
    """Return an error that names all problems, and has the class of the first."""
    first, text = problems[0], f"{summary}: {'; '.join(texts_of(problems))}"
    text += f". {advice}" if advice else ""
    if isinstance(first, Corrupt):
        return Corrupt(text, where=first.where)
    kinds = (NotFound, AlreadyExists, InvalidRequest)
    return next((kind for kind in kinds if isinstance(first, kind)), Unavailable)(text)
