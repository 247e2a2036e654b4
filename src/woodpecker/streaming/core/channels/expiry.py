"""The setting by which an idle channel expires, and how often its idle time is measured.

It is the topic setting ``woodpecker.expire.after.s``, which counts only with the mark that the
coordinator adds. ``core/tables/idleness.py`` measures idle times, and ``core/write/deleting.py``
decides the deletion.
"""

from woodpecker.streaming.core.channels.protection import is_protected
from woodpecker.streaming.core.channels.topic_attributes import ACTIVE_PREFIX, PREFIX, Attributes
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.idleness import PRECISION

EXPIRE_AFTER = "woodpecker.expire.after.s"
MOST_S = 100 * 365 * 86_400
LEAST_INTERVAL_MS, MOST_INTERVAL_MS = 1_000, 3_600_000
FIRST_INTERVAL_MS = 10_000
_VALUE, _MARK = PREFIX + EXPIRE_AFTER, ACTIVE_PREFIX + EXPIRE_AFTER


def expire_after_s(attributes: Attributes) -> int | None:
    """Return after how many idle seconds a channel with these attributes expires, if it does."""
    known = dict(attributes)
    value = known.get(_VALUE)
    return None if value is None or value != known.get(_MARK) else _seconds(value) or None


def activated(given: Attributes) -> Attributes:
    """Return the attributes of a request, with a mark if they name the setting. Raises: Refused."""
    known = dict(given)
    if (value := known.get(_VALUE)) is None:
        # A mark alone would start an expiry without its checks.
        return tuple(pair for pair in given if pair[0] != _MARK) if _MARK in known else given
    if _seconds(value) is None:
        raise _invalid(
            f"expire_after_s={value[:100]!r} is invalid: give a whole number of seconds up to "
            f"{MOST_S}, or 0 for never"
        )
    return tuple((known | {_MARK: value}).items())


def is_asked_for(given: Attributes) -> bool:
    """Return whether a change sets an expiry, which needs the permission to delete the channel.

    The present expiry does not matter, because it can change between the check and the write.
    """
    return bool(_seconds(dict(given).get(_VALUE, "")))


def check_partitions(name: str, attributes: Attributes, partitions: int) -> None:
    """Raise Refused (INVALID) if a channel would both expire and have several partitions."""
    if partitions > 1 and expire_after_s(attributes):
        raise _invalid(
            f"channel {name!r} cannot have both expire_after_s and several partitions: keep one "
            "partition, or set expire_after_s to 0"
        )


def due_after_s(record: VchannelRecord | None) -> int | None:
    """Return the idle time after which the coordinator deletes a channel, or None if it does not."""
    if record is None or record.state is not Life.ACTIVE or not record.attributes:
        return None
    after_s = expire_after_s(record.attributes)
    is_single = record.partitions == 1 and not (record.topic or record.growing_to)
    return after_s if after_s and is_single and not is_protected(record.attributes) else None


def interval_ms(after_s: int, running_ms: float) -> int:
    """Return how often a log records its time, given the shortest expiry of its channels.

    Args:
        running_ms: the age of the coordinator. A process loses the time since its last record, so
            one that never runs for long must not wait for long.
    """
    most_ms = min(MOST_INTERVAL_MS, max(FIRST_INTERVAL_MS, int(running_ms) // 4))
    return max(LEAST_INTERVAL_MS, min(after_s * 1000 // PRECISION, most_ms))


def _seconds(text: str) -> int | None:
    text = text.strip()
    is_number = text.isascii() and text.isdecimal() and len(text) <= len(str(MOST_S))
    return int(text) if is_number and int(text) <= MOST_S else None


def _invalid(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
