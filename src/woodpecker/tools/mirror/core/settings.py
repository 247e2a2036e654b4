"""Chooses the settings that a mirrored topic gets."""

from collections.abc import Mapping, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.topics.topic_settings import (
    AFTER_MS,
    BEFORE_MS,
    OWN_LOG,
    SETTINGS,
    TIME_DIFFERENCE,
    Effect,
    caveats,
)
from woodpecker.kafka.wire.topics_api import SettingResponse
from woodpecker.streaming.core.channels.expiry import EXPIRE_AFTER
from woodpecker.streaming.core.channels.modes import MODE
from woodpecker.streaming.core.channels.protection import PROTECTED
from woodpecker.streaming.core.channels.topic_attributes import (
    LONG_MAX,
    POLICY,
    RETENTION,
    policy_words,
)
from woodpecker.streaming.core.channels.topic_policy import (
    DELETE_RETENTION,
    MAX_LAG,
    RETENTION_BYTES,
)
from woodpecker.streaming.core.mirror.source import HAS_GROWN

OF_TOPIC = 1  # the source of a value that was set on the topic itself
# Kafka writes "no limit" as the largest number for these, and Redpanda may write it as -1.
LIMITS = (DELETE_RETENTION, MAX_LAG, AFTER_MS, BEFORE_MS, TIME_DIFFERENCE)


@dataclass(frozen=True, slots=True)
class CopiedSettings:
    """The settings of the copy, and a remark about each one that will not work as in the source."""

    values: Mapping[str, str]
    remarks: tuple[str, ...] = ()
    has_grown: bool = False

    @property
    def tombstones_kept_ms(self) -> int | None:
        """How long the source keeps a tombstone, or None if it does not compact the topic.

        A source that keeps them for ever has ``LONG_MAX``.
        """
        if "compact" not in policy_words(self.values.get(POLICY, "")):
            return None
        return int(self.values.get(DELETE_RETENTION) or SETTINGS[DELETE_RETENTION].default or 0)


def copied_settings(described: Sequence[SettingResponse]) -> CopiedSettings:
    """Keep the topic's own settings, and those inherited ones that are valid and effective here."""
    values, fallbacks, remarks = dict[str, str](), dict[str, str](), list[str]()
    overrides = dict[str, str]()
    for setting in described:
        known, is_own = SETTINGS.get(setting.name), setting.config_source == OF_TOPIC
        if setting.value is None:
            continue
        value = (
            str(LONG_MAX)
            if setting.name in LIMITS and setting.value.strip() == "-1"
            else setting.value
        )
        if known is None:
            if is_own:
                remarks.append(
                    f"{setting.name}={value} is not copied, because this setting is not known"
                )
        elif setting.name == POLICY and policy_words(value) <= {"", "none"}:
            # Without a policy, the source neither deletes nor compacts, whatever its limits say.
            overrides = {POLICY: "delete", RETENTION: "-1", RETENTION_BYTES: "-1"}
        elif not (is_own or known.effect is Effect.APPLIED or setting.name == TIME_DIFFERENCE):
            continue
        elif (not is_own or known.effect is Effect.HARMLESS) and (
            expected := known.expected(value)
        ):
            what = setting.name if is_own else f"the inherited {setting.name}"
            remarks.append(f"{what}={value} is not copied, because it should be {expected}")
        elif setting.name == TIME_DIFFERENCE:
            fallbacks = dict.fromkeys((AFTER_MS, BEFORE_MS), value)
        else:
            values[setting.name] = value
    values = fallbacks | values | overrides
    remarks += [f"{name}={values[name]}: {why}" for name, why in caveats(values, values).items()]
    has_grown = any(setting.name == HAS_GROWN for setting in described)
    return CopiedSettings(values, tuple(remarks), has_grown)


def without_mode(settings: CopiedSettings) -> CopiedSettings:
    """Return the settings of a copy that follows the mode of this cluster."""
    if MODE not in settings.values:
        return settings
    values = {name: value for name, value in settings.values.items() if name != MODE}
    remark = f"{MODE}={settings.values[MODE]} is not copied, because of --no-modes"
    return CopiedSettings(values, (*settings.remarks, remark), settings.has_grown)


def changes(stored: Mapping[str, str], wanted: Mapping[str, str]) -> dict[str, str | None]:
    """Return the settings that must change in an existing topic. None removes one."""
    # The copy keeps its layout, mode and protection, whatever the source has now.
    names = [
        name
        for name in {**stored, **wanted}
        if name not in (OWN_LOG, MODE, PROTECTED, EXPIRE_AFTER)
    ]
    return {name: wanted.get(name) for name in names if stored.get(name) != wanted.get(name)}
