"""The settings of share groups: which values each accepts, and what it means. Pure."""

import re
from collections.abc import Mapping
from dataclasses import replace

from woodpecker.kafka.topics.topic_settings import Effect, Setting, Type
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.channels import inheritance
from woodpecker.streaming.core.queues.records import DELIVERIES_MAX, LOCK_MAX_MS

OFFSET_RESET = inheritance.OFFSET_RESET
LOCK_MS = "share.record.lock.duration.ms"
ISOLATION = "share.isolation.level"
DELIVERY_LIMIT = "share.delivery.count.limit"
SESSION_MS = "share.session.timeout.ms"
HEARTBEAT_MS = "share.heartbeat.interval.ms"
EARLIEST, LATEST = -2, -1  # as in ListOffsets
READ_COMMITTED = "read_committed"

SETTINGS = {
    OFFSET_RESET: Setting(Effect.APPLIED, Type.STRING, "latest"),
    LOCK_MS: Setting(Effect.APPLIED, Type.INT, "30000", least=1_000),
    ISOLATION: Setting(
        Effect.APPLIED, Type.STRING, READ_COMMITTED, words=(READ_COMMITTED, "read_uncommitted")
    ),
    DELIVERY_LIMIT: Setting(
        Effect.APPLIED, Type.INT, str(inheritance.SHARE_DEFAULTS.max_deliveries), least=1
    ),
    SESSION_MS: Setting(Effect.APPLIED, Type.INT, "45000", least=1_000),
    HEARTBEAT_MS: Setting(Effect.APPLIED, Type.INT, "3000", least=100),
}
OF_QUEUES = (LOCK_MS, DELIVERY_LIMIT, ISOLATION)  # these are copied to the group's queues
VALUE_MAX_CHARS = 100
LOCKS_MS = range(SETTINGS[LOCK_MS].least, LOCK_MAX_MS + 1)

# ISO 8601, as far as Java's Duration reads it.
_BY_DURATION = re.compile(
    r"by_duration:p(?=.)(?:([0-9]{1,9})d)?"
    r"(?:t(?=.)(?:([0-9]{1,9})h)?(?:([0-9]{1,9})m)?(?:([0-9]{1,12}(?:\.[0-9]{0,9})?)s)?)?"
)
_UNITS_MS = (86_400_000, 3_600_000, 60_000, 1_000)


def with_defaults(defaults: Mapping[str, str]) -> dict[str, Setting]:
    """Return ``SETTINGS`` with the defaults that a broker has."""
    return SETTINGS | {
        name: replace(SETTINGS[name], default=default) for name, default in defaults.items()
    }


def value_of(settings: Mapping[str, str], name: str) -> str:
    """Return a setting or its default, in lower case."""
    return settings.get(name, SETTINGS[name].default or "").strip().lower()


def number_of(settings: Mapping[str, str], name: str) -> int:
    """Return a setting that is a number, or its default."""
    return int(value_of(settings, name))


def start_of(settings: Mapping[str, str], now_ms: int) -> int:
    """Return where the group begins in a new topic: EARLIEST, LATEST or a time in milliseconds."""
    value = value_of(settings, OFFSET_RESET)
    duration = _BY_DURATION.fullmatch(value)
    if duration is None:
        return EARLIEST if value == "earliest" else LATEST
    parts = zip(duration.groups("0"), _UNITS_MS, strict=True)
    return max(now_ms - round(sum(float(count) * unit_ms for count, unit_ms in parts)), 0)


def check(
    changes: Mapping[str, str | None],
    stored: Mapping[str, str],
    defaults: Mapping[str, str] | None = None,
    locks_ms: range = LOCKS_MS,
) -> None:
    """Raise KafkaRefusal unless all changes can be applied. None restores a default.

    ``defaults`` and ``locks_ms``, the durations that a lock may have, are the broker's.
    """
    given = {name: value for name, value in changes.items() if value is not None}
    for name, value in given.items():
        if name not in SETTINGS:
            text = f"{name[:200]} is not supported; a group has the settings {', '.join(SETTINGS)}"
            raise KafkaRefusal(Error.INVALID_CONFIG, text)
        if expected := _expected(name, value, locks_ms):
            raise KafkaRefusal(
                Error.INVALID_CONFIG, f"{name} must be {expected}, not {value[:200]!r}"
            )
    kept = {name: value for name, value in stored.items() if name not in changes}
    after = {**(defaults or {}), **kept, **given}
    if number_of(after, SESSION_MS) <= number_of(after, HEARTBEAT_MS):
        raise KafkaRefusal(
            Error.INVALID_CONFIG, f"{SESSION_MS} must be greater than {HEARTBEAT_MS}"
        )


def _expected(name: str, value: str, locks_ms: range) -> str:
    if len(value) > VALUE_MAX_CHARS:
        return f"at most {VALUE_MAX_CHARS} characters long"
    allowed = {LOCK_MS: locks_ms, DELIVERY_LIMIT: range(1, DELIVERIES_MAX + 1)}.get(name)
    if allowed and (SETTINGS[name].expected(value) or int(value.strip()) not in allowed):
        return f"a whole number from {allowed[0]} to {allowed[-1]}"
    if name != OFFSET_RESET:
        return SETTINGS[name].expected(value)
    value = value.strip().lower()
    is_valid = value in ("earliest", "latest") or _BY_DURATION.fullmatch(value)
    return "" if is_valid else "earliest, latest, or a duration such as by_duration:PT1H"
