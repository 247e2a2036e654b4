"""Decides which topics follow the cluster's default retention.

[C180] A topic follows the default only after a request has asked for that, and only until a request
sets its age. So the default deletes nothing from a topic that was told to keep everything, from a
native channel, or from a topic of an earlier release. C37 holds for an inherited age too.

A topic that follows has the attribute ``INHERITED``, with the value that it last got. Its age is
stored and applied like any other, so leaders know nothing of the default.
"""

from collections.abc import Collection

from woodpecker.streaming.core.channels import topic_attributes
from woodpecker.streaming.core.channels.topic_attributes import (
    INHERITED,
    PREFIX,
    RETENTION,
    Attributes,
)

FOREVER = -1


def inherited_ms(attributes: Attributes) -> str | None:
    """Return the ``retention.ms`` that a topic has inherited, or None if it does not follow."""
    return dict(attributes).get(INHERITED)


def is_outdated(attributes: Attributes, default_ms: int) -> bool:
    """Return whether a topic follows the default, but still has an earlier value."""
    return inherited_ms(attributes) not in (None, str(default_ms))


def following(attributes: Attributes, default_ms: int) -> tuple[Attributes, int | None]:
    """Return the attributes and age with which a topic follows the default."""
    after = dict(attributes) | {INHERITED: str(default_ms)}
    after.pop(PREFIX + RETENTION, None)
    is_kept = topic_attributes.never_expires(attributes)
    return tuple(after.items()), None if is_kept else topic_attributes.age_of(str(default_ms))


def without_mark(attributes: Attributes) -> Attributes:
    """Remove ``INHERITED``, which a program may have copied from another channel."""
    return tuple(pair for pair in attributes if pair[0] != INHERITED)


def changed(
    stored: tuple[Attributes, int | None],
    default_ms: int,
    *,
    given: Attributes = (),
    without: Collection[str] = (),
    new_age_s: int | None = None,
    follow: bool = False,
) -> tuple[Attributes, int | None]:
    """Extend ``topic_attributes.changed`` by the default. With ``follow``, the topic adopts it."""
    attributes, age_s = stored
    sets_age = new_age_s is not None or PREFIX + RETENTION in {*dict(given), *without}
    follows = follow or (inherited_ms(attributes) is not None and not sets_age)
    after, age_s = topic_attributes.changed(
        without_mark(attributes),
        age_s,
        given=without_mark(given),
        without=without,
        new_age_s=new_age_s,
    )
    return following(after, default_ms) if follows else (after, age_s)
