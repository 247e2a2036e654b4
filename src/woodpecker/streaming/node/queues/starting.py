"""What creating, resetting and configuring a queue have in common."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.queues.records import (
    QueueSettings,
    settings_problem,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.node.queues.leading import Leading
from woodpecker.streaming.node.refusals import refusal_from


def invalid(text: str) -> Refused:
    """Return the error for a request that can never succeed as it is."""
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))


def overtaken(leader: Leading, vcid: int, name: str) -> Refusal:
    """Return the refusal for the workers of a queue whose unfinished messages were removed."""
    channel = leader.sequencer.fold.vchannels[vcid]
    # A reset of the whole channel would repeat the finished jobs of its other partitions.
    partition = channel.name if possible_topic(channel.name) else f"{channel.name}:0"
    text = (
        "messages that it had not finished were trimmed. To go on without them, run "
        f"`woodpecker subscription reset {partition} {shlex.quote(name)} earliest`"
    )
    return Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, earliest=channel.trim_before)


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


def check_change(name: str, old: QueueSettings, new: QueueSettings) -> None:
    """Raise Refused unless a queue with the ``old`` settings may get the ``new`` ones."""
    check_settings(new)
    if (new.where, new.is_ordered) != (old.where, old.is_ordered):
        raise invalid(
            f"shared subscription {name!r} has another filter or order "
            f"(ordered={'key' if old.is_ordered else None!r}, {old.where}), which cannot "
            "change: give the same, or use another name"
        )
