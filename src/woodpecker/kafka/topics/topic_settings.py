"""Kafka's topic settings: which values each accepts, and what effect it has in Woodpecker.

Everything here is pure. The manual is tested against the table ``SETTINGS``, and
``streaming/core/channels/topic_attributes.py`` stores the values.
"""

import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from enum import IntEnum, StrEnum

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.batches import BatchRules
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.codec.kafka_records import BATCH_MAX_BYTES
from woodpecker.streaming.core.archive.timing import LEAST_LAG_MS
from woodpecker.streaming.core.channels.expiry import EXPIRE_AFTER
from woodpecker.streaming.core.channels.modes import MODE, MODES, ONLY_AT_CREATION
from woodpecker.streaming.core.channels.protection import PROTECTED
from woodpecker.streaming.core.channels.topic_attributes import (
    ACTIVE_PREFIX,
    LONG_MAX,
    POLICY,
    PREFIX,
    RETENTION,
    Attributes,
    active_settings,
    policy_words,
    settings_of,
)
from woodpecker.streaming.core.channels.topic_policy import (
    DELETE_RETENTION,
    DIRTY_RATIO,
    MAX_LAG,
    MIN_LAG,
    POLICY_SETTINGS,
    RETENTION_BYTES,
    lag_problem,
)
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.write.kafka_admission import AHEAD_MS
from woodpecker.streaming.requests import Channel

MAX_BYTES = "max.message.bytes"
TIME_TYPE = "message.timestamp.type"
AFTER_MS = "message.timestamp.after.max.ms"
BEFORE_MS = "message.timestamp.before.max.ms"
# Kafka 3.6 replaced this with one limit for each direction.
TIME_DIFFERENCE = "message.timestamp.difference.max.ms"
MIN_IN_SYNC = "min.insync.replicas"
OWN_LOG = "woodpecker.own.log"
# Release 81fc9c8 stored these and ignored them, so they apply only once they are set again.
BATCH_SETTINGS = frozenset({MAX_BYTES, TIME_TYPE, AFTER_MS, BEFORE_MS})
NEED_ACTIVATION = BATCH_SETTINGS.union(POLICY_SETTINGS, [PROTECTED, EXPIRE_AFTER])
INACTIVE = (
    "it was stored without being applied; `woodpecker cluster upgrade --apply-stored-settings` "
    "applies it"
)
TYPO_SIMILARITY = 0.8

_WHOLE_NUMBER = re.compile(r"[+-]?[0-9]{1,19}")


class Effect(StrEnum):
    """Says what effect a setting has in Woodpecker."""

    APPLIED = "applied"
    HARMLESS = "harmless"  # it tunes Kafka's brokers in a way that clients cannot observe
    REFUSED = "refused"  # only an older version can have stored it, without an effect


class Type(IntEnum):
    """Kafka's numbers for the types of values."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


@dataclass(frozen=True, slots=True)
class Setting:
    """Describes one setting.

    Attributes:
        default: The value that DescribeConfigs shows if the topic has none. None shows nothing.
        least: The smallest whole number that is accepted.
        words: The accepted words. If there are none, any text is accepted.
    """

    effect: Effect
    type: Type
    default: str | None = None
    least: int = 0
    words: tuple[str, ...] = ()

    def expected(self, value: str) -> str:
        """Describe what the value should be, or return "" if it is valid."""
        value = value.strip()
        if self.type in (Type.INT, Type.LONG):
            most = LONG_MAX if self.type is Type.LONG else 0x7FFFFFFF
            is_valid = _WHOLE_NUMBER.fullmatch(value) and self.least <= int(value) <= most
            return "" if is_valid else f"a whole number from {self.least} to {most}"
        if self.type is Type.DOUBLE:
            return "" if _is_ratio(value) else "a number from 0 to 1"
        words = ("true", "false") if self.type is Type.BOOLEAN else self.words
        given = policy_words(value) if self.type is Type.LIST else {value.lower()}
        is_empty_list = self.type is Type.LIST and not value
        if not words or is_empty_list or given <= {word.lower() for word in words}:
            return ""
        return " or ".join(words) + (", or both with a comma" if self.type is Type.LIST else "")


def _is_ratio(value: str) -> bool:
    try:
        return 0 <= float(value) <= 1
    except ValueError:
        return False


_APPLIED, _HARMLESS, _REFUSED = Effect
_CODECS = ("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd")

# The harmless settings show the defaults of Kafka 4, because tools expect to find them.
SETTINGS = {
    POLICY: Setting(_APPLIED, Type.LIST, "delete", words=("delete", "compact")),
    RETENTION: Setting(_APPLIED, Type.LONG, "-1", least=-1),
    MAX_BYTES: Setting(_APPLIED, Type.INT, str(BATCH_MAX_BYTES)),
    TIME_TYPE: Setting(_APPLIED, Type.STRING, "CreateTime", words=("CreateTime", "LogAppendTime")),
    AFTER_MS: Setting(_APPLIED, Type.LONG, str(AHEAD_MS)),
    BEFORE_MS: Setting(_APPLIED, Type.LONG, str(LONG_MAX)),
    OWN_LOG: Setting(_APPLIED, Type.BOOLEAN),
    MODE: Setting(_APPLIED, Type.STRING, words=MODES),
    PROTECTED: Setting(_APPLIED, Type.BOOLEAN),
    EXPIRE_AFTER: Setting(_APPLIED, Type.LONG),
    RETENTION_BYTES: Setting(_APPLIED, Type.LONG, "-1", least=-LONG_MAX - 1),
    DELETE_RETENTION: Setting(_APPLIED, Type.LONG, "86400000"),
    MAX_LAG: Setting(_APPLIED, Type.LONG, str(LONG_MAX), least=1),
    MIN_LAG: Setting(_APPLIED, Type.LONG, "0"),
    DIRTY_RATIO: Setting(_APPLIED, Type.DOUBLE, "0.5"),
    TIME_DIFFERENCE: Setting(_REFUSED, Type.LONG),
    "compression.type": Setting(_HARMLESS, Type.STRING, "producer", words=_CODECS),
    "compression.gzip.level": Setting(_HARMLESS, Type.INT, "-1", least=-1),
    "compression.lz4.level": Setting(_HARMLESS, Type.INT, "9"),
    "compression.zstd.level": Setting(_HARMLESS, Type.INT, "3", least=-131_072),
    MIN_IN_SYNC: Setting(_HARMLESS, Type.INT, "1"),
    "unclean.leader.election.enable": Setting(_HARMLESS, Type.BOOLEAN, "false"),
    "leader.replication.throttled.replicas": Setting(_HARMLESS, Type.LIST, ""),
    "follower.replication.throttled.replicas": Setting(_HARMLESS, Type.LIST, ""),
    "flush.messages": Setting(_HARMLESS, Type.LONG, str(LONG_MAX)),
    "flush.ms": Setting(_HARMLESS, Type.LONG, str(LONG_MAX)),
    "segment.bytes": Setting(_HARMLESS, Type.INT, "1073741824"),
    "segment.index.bytes": Setting(_HARMLESS, Type.INT, "10485760"),
    "segment.jitter.ms": Setting(_HARMLESS, Type.LONG, "0"),
    "segment.ms": Setting(_HARMLESS, Type.LONG, "604800000"),
    "index.interval.bytes": Setting(_HARMLESS, Type.INT, "4096"),
    "file.delete.delay.ms": Setting(_HARMLESS, Type.LONG, "60000"),
    "preallocate": Setting(_HARMLESS, Type.BOOLEAN, "false"),
    "remote.storage.enable": Setting(_HARMLESS, Type.BOOLEAN, "false"),
    "remote.log.copy.disable": Setting(_HARMLESS, Type.BOOLEAN, "false"),
    "remote.log.delete.on.disable": Setting(_HARMLESS, Type.BOOLEAN, "false"),
    "remote.copy.lag.bytes": Setting(_HARMLESS, Type.LONG, "-1", least=-1),
    "remote.copy.lag.ms": Setting(_HARMLESS, Type.LONG, "0", least=-1),
    "local.retention.bytes": Setting(_HARMLESS, Type.LONG, "-2", least=-2),
    "local.retention.ms": Setting(_HARMLESS, Type.LONG, "-2", least=-2),
    "message.downconversion.enable": Setting(_HARMLESS, Type.BOOLEAN),
    "message.format.version": Setting(_HARMLESS, Type.STRING),
}


def check(given: Mapping[str, str | None], stored: Mapping[str, str] | None = None) -> None:
    """Refuse an unknown setting or an invalid value, as Kafka does.

    Args:
        given: The new values. None deletes a setting.
        stored: The topic's settings, if it exists. Values equal to these always pass, because tools
            send them back unchanged.

    Raises:
        KafkaRefusal: INVALID_CONFIG, with the name of the setting.
    """
    for name, value in given.items():
        if value is None or (stored is not None and stored.get(name) == value):
            continue
        problem = _problem(name, value)
        if not problem and name in (OWN_LOG, MODE) and stored is not None:
            problem = ONLY_AT_CREATION
        if problem:
            raise KafkaRefusal(Error.INVALID_CONFIG, f"{name}={value[:100]!r} {problem}")
    before = stored or {}
    after = {name: value for name, value in {**before, **given}.items() if value is not None}
    if problem := lag_problem(attributes_of(before), attributes_of(after)):
        raise KafkaRefusal(Error.INVALID_CONFIG, problem)


def _problem(name: str, value: str) -> str:
    setting = SETTINGS.get(name)
    if setting is None:
        meant = get_close_matches(name.lower()[:100], SETTINGS, 1, TYPO_SIMILARITY)
        advice = f"; did you mean {meant[0]}?" if meant else "; leave it out"
        # Tools look for Kafka's words.
        return f"is refused. Unknown topic config name: {name[:200]}{advice}"
    if expected := setting.expected(value):
        return f"is invalid: give {expected}"
    return _replaced(name, value)


def _replaced(name: str, value: str) -> str:
    """Refuse a limit that would not be enforced. Tools send Kafka's default, which is none."""
    if name != TIME_DIFFERENCE or int(value) == LONG_MAX:
        return ""
    return f"is replaced by {BEFORE_MS} and {AFTER_MS}"


def caveats(settings: Mapping[str, str], active: Collection[str]) -> dict[str, str]:
    """Map each setting that is not enforced to the reason. ``active`` names the activated ones."""
    found = {
        name: _caveat(name, value, is_active=name in active) for name, value in settings.items()
    }
    return {name: reason for name, reason in found.items() if reason}


def _caveat(name: str, value: str, *, is_active: bool) -> str:
    setting = SETTINGS.get(name)
    if setting is None:
        return "this setting is not known"
    if expected := setting.expected(value):
        return f"the value should be {expected}"
    if setting.default is not None and value.strip().lower() == setting.default.lower():
        return ""
    if name == MODE and not is_active:
        return "an earlier version stored it, and the topic follows the cluster's mode"
    if name in NEED_ACTIVATION and not is_active:
        return INACTIVE
    if name == MAX_BYTES and int(value) > BATCH_MAX_BYTES:
        return f"batches are limited to {BATCH_MAX_BYTES} bytes"
    if name == MAX_LAG and int(value) < LEAST_LAG_MS:
        return f"the least lag is {LEAST_LAG_MS} ms, which applies instead"
    return f"it {problem}" if (problem := _replaced(name, value)) else ""


def caveats_of(channel: Channel | VchannelRecord) -> dict[str, str]:
    """Map each setting that a channel has and does not enforce to the reason."""
    return caveats(_stored(channel), active_settings(channel.attributes))


def inactive_settings(channel: Channel | VchannelRecord) -> dict[str, str]:
    """Return the settings of a channel that would take effect if they were set again."""
    stored = _stored(channel)
    return {
        name: stored[name] for name, reason in caveats_of(channel).items() if reason == INACTIVE
    }


def _stored(channel: Channel | VchannelRecord) -> dict[str, str]:
    """Return a channel's settings, including the size that early releases stored natively."""
    settings = settings_of(channel.attributes, channel.retention_age_s)
    if channel.retention_bytes is not None:
        settings.setdefault(RETENTION_BYTES, str(channel.retention_bytes))
    return settings


def attributes_of(settings: Mapping[str, str]) -> Attributes:
    """Return the attributes that store these settings. The coordinator activates those of policy."""
    stored = [(PREFIX + name, value) for name, value in settings.items()]
    marks = [(ACTIVE_PREFIX + name, settings[name]) for name in settings if name in BATCH_SETTINGS]
    return (*stored, *marks)


def batch_rules(active: Mapping[str, str], default_max_bytes: int) -> BatchRules:
    """Return what the activated settings of a topic demand of produced batches."""
    valid = {
        name: value.strip()
        for name, value in active.items()
        if name in NEED_ACTIVATION and not SETTINGS[name].expected(value)
    }
    before_ms = int(valid.get(BEFORE_MS, LONG_MAX))
    return BatchRules(
        max_bytes=int(valid.get(MAX_BYTES, default_max_bytes)),
        has_append_time=valid.get(TIME_TYPE, "").lower() == "logappendtime",
        after_max_ms=int(valid.get(AFTER_MS, AHEAD_MS)),
        before_max_ms=None if before_ms == LONG_MAX else before_ms,
        needs_keys="compact" in policy_words(valid.get(POLICY, "")),
    )
