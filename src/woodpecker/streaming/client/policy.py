"""The options that say what a channel keeps, and how they are sent to the coordinator."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.core.channels import topic_policy
from woodpecker.streaming.core.channels.expiry import EXPIRE_AFTER, MOST_S
from woodpecker.streaming.core.channels.modes import CHOICES, MODE, MODES
from woodpecker.streaming.core.channels.protection import PROTECTED
from woodpecker.streaming.core.channels.topic_attributes import LONG_MAX, PREFIX, Attributes
from woodpecker.streaming.requests import Channel as ChannelInfo


@dataclass(frozen=True, slots=True, kw_only=True)
class Compaction:
    """The settings of a compacted channel, as in ``compact=Compaction(max_lag_ms=3_600_000)``.

    If a field is None, the channel keeps its current value for that setting. If the channel has no
    value yet, the default applies.

    Attributes:
        min_lag_ms: A message is not removed until its replacement is this old. The default is 0.
        max_lag_ms: Compaction starts when a message has stayed uncompacted for this long, even if
            ``min_dirty_ratio`` is not reached. The default, 0, means no limit.
            Values below 10 seconds count as that.
        min_dirty_ratio: Compaction starts when this share of a partition's bytes is not yet
            compacted. The default is 0.5.
        delete_retention_ms: How long a tombstone stays after the older values of its key have been
            removed. The default is one day.
    """

    min_lag_ms: int | None = None
    max_lag_ms: int | None = None
    min_dirty_ratio: float | None = None
    delete_retention_ms: int | None = None

    def __post_init__(self) -> None:
        for name in ("min_lag_ms", "max_lag_ms", "delete_retention_ms"):
            checked_amount(name, getattr(self, name))
        ratio = self.min_dirty_ratio
        if ratio is not None and not (type(ratio) in (int, float) and 0 <= ratio <= 1):
            raise InvalidRequest(f"min_dirty_ratio={ratio!r}: give a number from 0 to 1")


def checked_amount(name: str, value: object) -> int | None:
    """Return a size or duration. Raises: InvalidRequest: it is neither None nor a whole number."""
    if value is None or (type(value) is int and 0 <= value <= LONG_MAX):
        return value
    raise InvalidRequest(f"{name}={value!r}: give a whole number from 0 to {LONG_MAX}")


def settings_in(compact: object) -> dict[str, str]:
    """Return the topic settings that the option ``compact`` names. Raises: InvalidRequest."""
    if compact is None or isinstance(compact, bool):
        return {}
    if not isinstance(compact, Compaction):
        raise InvalidRequest(f"compact={compact!r}: give True, False or a Compaction(...)")
    values = {
        topic_policy.MIN_LAG: compact.min_lag_ms,
        topic_policy.MAX_LAG: LONG_MAX if compact.max_lag_ms == 0 else compact.max_lag_ms,
        topic_policy.DIRTY_RATIO: compact.min_dirty_ratio,
        topic_policy.DELETE_RETENTION: compact.delete_retention_ms,
    }
    return {name: str(value) for name, value in values.items() if value is not None}


def protection_in(protected: object) -> Attributes:
    """Return the attribute for the option ``protected``. Raises: InvalidRequest."""
    if protected is not None and not isinstance(protected, bool):
        raise InvalidRequest(f"protected={protected!r}: give True or False")
    return () if protected is None else as_attributes({PROTECTED: str(protected).lower()})


def expiry_in(after_s: object) -> Attributes:
    """Return the attribute for the option ``expire_after_s``. Raises: InvalidRequest."""
    if after_s is not None and not (type(after_s) is int and 0 <= after_s <= MOST_S):
        raise InvalidRequest(
            f"expire_after_s={after_s!r}: give a whole number of seconds up to {MOST_S}, or 0 for never"
        )
    return () if after_s is None else as_attributes({EXPIRE_AFTER: str(after_s)})


def mode_in(mode: object) -> Attributes:
    """Return the attribute for the option ``mode``. Raises: InvalidRequest."""
    if mode is not None and mode not in MODES:
        raise InvalidRequest(f"mode={mode!r}: give {CHOICES}, or None for the cluster's mode")
    return () if mode is None else as_attributes({MODE: str(mode)})


def as_attributes(settings: dict[str, str]) -> Attributes:
    """Return the attributes in which these settings are stored."""
    return tuple((PREFIX + name, value) for name, value in settings.items())


def compaction_of(info: ChannelInfo) -> Compaction | None:
    """Return the settings by which a channel is compacted, or None if it is not."""
    policy = topic_policy.policy_of(info.attributes)
    if not policy.compact:
        return None
    return Compaction(
        min_lag_ms=policy.min_compaction_lag_ms,
        max_lag_ms=0 if policy.max_compaction_lag_ms == LONG_MAX else policy.max_compaction_lag_ms,
        min_dirty_ratio=policy.min_dirty_ratio,
        delete_retention_ms=policy.delete_retention_ms,
    )
