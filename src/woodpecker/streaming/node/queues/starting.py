"""What creating, resetting and configuring a queue have in common."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.queues.records import (
    QueueSettings,
    settings_problem,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.node.refusals import refusal_from


def invalid(text: str) -> Refused:
    """Return the error for a request that can never succeed as it is."""
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))


@contextmanager
def as_refusals() -> Iterator[None]:
    """Turn the errors of the store into ``Refused``."""
    try:
        yield
    except WoodpeckerError as error:
        raise Refused(refusal_from(error)) from error


def check_settings(settings: QueueSettings) -> None:
    """Raise Refused unless the settings are valid."""
    if problem := settings_problem(settings):
        raise invalid(problem)
