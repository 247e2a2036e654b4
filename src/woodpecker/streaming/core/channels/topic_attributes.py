"""How the settings of a Kafka topic are stored, and which retention age follows from them.

Each setting is an attribute ``kafka.<name>`` of the topic's first partition, exactly as it was
given. The age that takes effect is a separate field, in the record and the log of each partition.

Some settings were stored and ignored by release 81fc9c8, and an upgrade must not start to apply
them. Such a setting is active only while the attribute ``kafka-active.<name>`` has the same value.

[C37] A topic whose ``cleanup.policy`` is ``compact`` alone has no retention age. Age would delete
the only value of a key, from which applications rebuild their state. Neither has a topic whose
policy is empty, which asks that nothing is removed.
"""

from collections.abc import Collection, Iterable

from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

PREFIX = "kafka."
ACTIVE_PREFIX = "kafka-active."
RETENTION = "retention.ms"
INHERITED = "kafka-default.retention.ms"  # see default_retention.py
POLICY = "cleanup.policy"
LONG_MAX = (1 << 63) - 1

Attributes = tuple[tuple[str, str], ...]


def age_of(retention_ms: str) -> int | None:
    """The retention age in whole seconds, or None for no limit.

    Raises:
        ValueError: the text is not a number of milliseconds or -1.
    """
    value = int(retention_ms)
    if value < -1:
        raise ValueError(retention_ms)
    return None if value == -1 else max(1, -(-min(value, LONG_MAX) // 1000))


def policy_words(policy: str) -> set[str]:
    """The words of a cleanup policy."""
    return {word.strip().lower() for word in policy.split(",")}


def never_expires(attributes: Iterable[tuple[str, str]]) -> bool:
    """Whether the cleanup policy is empty, or names ``compact`` but not ``delete``."""
    words = policy_words(dict(attributes).get(PREFIX + POLICY, "delete"))
    return words == {""} or ("compact" in words and "delete" not in words)


def is_only_compacted(attributes: Attributes) -> bool:
    """Whether the policy names ``compact`` but not ``delete``, which rules out DeleteRecords."""
    words = policy_words(dict(attributes).get(PREFIX + POLICY, "delete"))
    return "compact" in words and "delete" not in words


def needs_repair(attributes: Attributes, age_s: int | None) -> bool:
    """Whether a topic breaks C37, as those that release 81fc9c8 stored may."""
    return age_s is not None and never_expires(attributes)


def settings_of(attributes: Attributes, age_s: int | None) -> dict[str, str]:
    """The settings that the topic was given, by Kafka's names."""
    settings = {
        name.removeprefix(PREFIX): value for name, value in attributes if name.startswith(PREFIX)
    }
    if INHERITED in dict(attributes) or (age_s is None and never_expires(attributes)):
        return settings
    # Older versions change the age without touching the attribute, so the age is what counts.
    if _stored_age(settings.get(RETENTION)) != age_s:
        settings.pop(RETENTION, None)
        if age_s is not None:
            settings[RETENTION] = str(min(age_s * 1000, LONG_MAX))
    return settings


def active_settings(attributes: Attributes) -> dict[str, str]:
    """The settings that were activated with the value that they have now."""
    known = dict(attributes)
    marked = (name.removeprefix(ACTIVE_PREFIX) for name in known if name.startswith(ACTIVE_PREFIX))
    return {
        name: known[PREFIX + name]
        for name in marked
        if known.get(PREFIX + name) == known[ACTIVE_PREFIX + name]
    }


def repaired(attributes: Attributes, age_s: int | None) -> tuple[Attributes, int | None]:
    """The attributes and age that obey C37. An age that is turned off stays as a setting."""
    if not needs_repair(attributes, age_s):
        return attributes, age_s
    retention_ms = settings_of(attributes, age_s)[RETENTION]
    return tuple((dict(attributes) | {PREFIX + RETENTION: retention_ms}).items()), None


def changed(
    attributes: Attributes,
    age_s: int | None,
    *,
    given: Attributes,
    without: Collection[str],
    new_age_s: int | None,
) -> tuple[Attributes, int | None]:
    """The attributes and age after a change. ``new_age_s`` is None to keep the age, 0 for no limit.

    Raises:
        Refused: INVALID: the change only sets an age, which the cleanup policy would ignore.
    """
    named = {*dict(given), *without}
    after = {name: value for name, value in (*attributes, *given) if name not in without}
    is_kept = never_expires(after.items())
    if new_age_s is not None:
        age_s = new_age_s or None
        if age_s and is_kept and named.isdisjoint((PREFIX + RETENTION, PREFIX + POLICY)):
            text = (
                f"this channel has cleanup.policy={after[PREFIX + POLICY]}, so age deletes nothing; "
                "to let messages expire, give compact too, or the attribute "
                f"{PREFIX}{POLICY}=compact,delete"
            )
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        if PREFIX + RETENTION not in named:
            after.pop(PREFIX + RETENTION, None)
    elif age_s is None and never_expires(attributes) and not is_kept:
        age_s = _stored_age(after.get(PREFIX + RETENTION))
    return repaired(tuple(after.items()), age_s)


def must_set_ages(age_s: int | None, new_age_s: int | None, named: Collection[str]) -> bool:
    """Whether a change must write the age to every partition. ``named``: the attributes it names.

    Older releases could leave partitions with an age that the topic's record does not show, so
    naming a setting sends the age even if it seems to stay the same.
    """
    return new_age_s != age_s or any(name.startswith(PREFIX) for name in named)


def _stored_age(retention_ms: str | None) -> int | None:
    """Attributes are free text, so a stored value may not be a number."""
    try:
        return None if retention_ms is None else age_of(retention_ms)
    except ValueError:
        return None
