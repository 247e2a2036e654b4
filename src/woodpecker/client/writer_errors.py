"""The errors that a writer's entries get when something else has ended the writer."""

from __future__ import annotations

from woodpecker.errors import Closed, Fenced, LogEnded, NotWritten, OutcomeUnknown, WoodpeckerError


def error_of_unsent(name: str, cause: WoodpeckerError) -> WoodpeckerError:
    """Build the error for an entry that was still unsent when ``cause`` ended the writer."""
    if isinstance(cause, Fenced):
        return Fenced(str(cause), outcome="not_written")
    if isinstance(cause, (LogEnded, Closed)):
        return cause
    error = NotWritten(
        f"log {name!r}: not sent, because this writer has ended: {cause}; open a new writer"
    )
    error.retryable = False  # a retry on this writer can never succeed
    return error


def error_of_stranded(cause: WoodpeckerError) -> WoodpeckerError:
    """Build the error for an entry that was sent to a segment that may not be closed."""
    if isinstance(cause, Fenced):
        return Fenced(str(cause), outcome="unknown")
    if isinstance(cause, OutcomeUnknown):
        return cause
    return OutcomeUnknown(
        f"{cause}; call writer.resolve() to find out whether the entries that were sent were written"
    )


def leaves_doubt(cause: WoodpeckerError) -> bool:
    """Whether entries that failed with ``cause`` may be in the log all the same."""
    return isinstance(cause, OutcomeUnknown) or (
        isinstance(cause, Fenced) and cause.outcome == "unknown"
    )
