"""Protection against deleting a channel by mistake.

[C228] The coordinator refuses to delete a protected channel, in the write that would begin the
deletion. Protection is the topic setting ``woodpecker.protected``. It counts only with the mark of
an active setting, which the coordinator adds. Older releases stored it without any effect.
"""

from woodpecker.streaming.core.channels.topic_attributes import (
    ACTIVE_PREFIX,
    PREFIX,
    Attributes,
    active_settings,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

PROTECTED = "woodpecker.protected"


def is_protected(attributes: Attributes) -> bool:
    """Return whether a channel with these attributes must not be deleted."""
    return active_settings(attributes).get(PROTECTED, "").strip().lower() == "true"


def activated(given: Attributes) -> Attributes:
    """Return the attributes of a request that names the setting, with its mark.

    Raises: Refused (INVALID).
    """
    value = dict(given)[PREFIX + PROTECTED]
    word = value.strip().lower()
    if word not in ("true", "false"):
        raise _invalid(f"{PROTECTED}={value[:100]!r} is invalid: give true or false")
    return tuple((dict(given) | {ACTIVE_PREFIX + PROTECTED: value}).items())


def with_protection(attributes: Attributes) -> Attributes:
    """Return the attributes of a channel that is protected."""
    marks = dict.fromkeys((PREFIX + PROTECTED, ACTIVE_PREFIX + PROTECTED), "true")
    return attributes if is_protected(attributes) else tuple((dict(attributes) | marks).items())


def check_deletable(name: str, attributes: Attributes) -> None:
    """Raise Refused (INVALID) if the channel is protected."""
    if is_protected(attributes):
        raise _invalid(
            f"channel {name!r} is protected: to delete it, first run `woodpecker channel alter "
            f"{name} --no-protected`, or set the topic's {PROTECTED} to false"
        )


def _invalid(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
