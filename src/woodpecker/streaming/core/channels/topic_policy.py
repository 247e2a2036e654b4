"""Which policy follows from the settings of a topic, and when a setting becomes active.

[C65] Compaction and retention by size follow only from settings that a request at feature level 3
has named. Earlier releases stored these settings and ignored them, and an upgrade must not start to
delete messages. Only the coordinator marks one as active (see ``topic_attributes.py``), together
with writing the policy to the log of every partition.
"""

from collections.abc import Collection, Mapping

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.archive.records import DEFAULT_POLICY, Policy
from woodpecker.streaming.core.channels.topic_attributes import (
    ACTIVE_PREFIX,
    LONG_MAX,
    POLICY,
    PREFIX,
    RETENTION,
    Attributes,
    active_settings,
    never_expires,
    policy_words,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

RETENTION_BYTES = "retention.bytes"
MIN_LAG = "min.compaction.lag.ms"
MAX_LAG = "max.compaction.lag.ms"
DIRTY_RATIO = "min.cleanable.dirty.ratio"
DELETE_RETENTION = "delete.retention.ms"
POLICY_SETTINGS = (POLICY, RETENTION_BYTES, MIN_LAG, MAX_LAG, DIRTY_RATIO, DELETE_RETENTION)
_MARKS = frozenset(ACTIVE_PREFIX + name for name in POLICY_SETTINGS)


def policy_of(attributes: Attributes, version: int = 0) -> Policy:
    """The policy that the active settings of a topic ask for."""
    active = active_settings(attributes)
    stored = {name: dict(attributes).get(PREFIX + name, "") for name in POLICY_SETTINGS}
    size = _whole(active.get(RETENTION_BYTES), -1)
    is_deleting = not never_expires(attributes)
    retention_bytes = size if size >= 0 and is_deleting else None
    if "compact" not in policy_words(active.get(POLICY, "")):
        return Policy(retention_bytes=retention_bytes, version=version)
    # An inactive value still counts where it keeps more than the default. Its application may rely
    # on that, and would lose messages to a compaction that was turned on without it.
    tombstones_ms = _whole(active.get(DELETE_RETENTION), DEFAULT_POLICY.delete_retention_ms)
    return Policy(
        compact=True,
        delete=is_deleting,
        retention_bytes=retention_bytes,
        min_compaction_lag_ms=_whole(stored[MIN_LAG], 0),
        max_compaction_lag_ms=_whole(active.get(MAX_LAG), LONG_MAX),
        min_dirty_ratio=_ratio(active.get(DIRTY_RATIO), DEFAULT_POLICY.min_dirty_ratio),
        delete_retention_ms=max(tombstones_ms, _whole(stored[DELETE_RETENTION], 0)),
        version=version,
    )


def with_policy(attributes: Attributes, policy: Policy) -> Attributes:
    """Return the attributes with the settings from which ``policy_of`` derives this policy."""
    if policy_of(attributes, policy.version) == policy:
        return attributes
    wanted, usual = _settings_of(policy), _settings_of(DEFAULT_POLICY)
    replaced = {PREFIX + name for name in POLICY_SETTINGS}
    kept = (pair for pair in attributes if pair[0] not in replaced)
    added = ((PREFIX + name, str(value)) for name, value in wanted.items() if value != usual[name])
    return marked((), (*kept, *added), POLICY_SETTINGS)


def _settings_of(policy: Policy) -> dict[str, object]:
    return {
        POLICY: ",".join(["compact"] * policy.compact + ["delete"] * policy.delete),
        RETENTION_BYTES: policy.retention_bytes,
        MIN_LAG: policy.min_compaction_lag_ms,
        MAX_LAG: policy.max_compaction_lag_ms,
        DIRTY_RATIO: policy.min_dirty_ratio,
        DELETE_RETENTION: policy.delete_retention_ms,
    }


def lag_problem(before: Attributes, after: Attributes) -> str:
    """Say why a change makes the two compaction lags contradict each other, or return "".

    Lags that stay as they are always pass, because earlier releases stored any values.
    """
    least_ms, most_ms = _lags(after)
    if least_ms <= most_ms or (least_ms, most_ms) == _lags(before):
        return ""
    return (
        f"{MIN_LAG}={least_ms} is more than {MAX_LAG}={most_ms}: lower the minimum compaction lag "
        "or raise the maximum"
    )


def _lags(attributes: Attributes) -> tuple[int, int]:
    values = dict(attributes)
    return _whole(values.get(PREFIX + MIN_LAG), 0), _whole(values.get(PREFIX + MAX_LAG), LONG_MAX)


def marked(before: Attributes, after: Attributes, activate: Collection[str]) -> Attributes:
    """Return ``after`` with the right marks [C65]. A setting stays active when its value changes."""
    active, values = {*active_settings(before), *activate}, dict(after)
    marks = [
        (ACTIVE_PREFIX + name, values[PREFIX + name])
        for name in POLICY_SETTINGS
        if name in active and PREFIX + name in values
    ]
    return (*(pair for pair in after if pair[0] not in _MARKS), *marks)


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of a native request. None leaves one as it is, and 0 means no limit."""

    compact: bool | None
    retention_bytes: int | None
    retention_age_s: int | None


def settings_for(
    options: Options, attributes: Attributes, age_s: int | None
) -> Mapping[str, str | None]:
    """Translate native options into changes of a topic's settings. None deletes a setting.

    Unlike Kafka's ``cleanup.policy``, ``compact`` neither starts nor stops retention.

    Raises:
        Refused: INVALID: a size is given that the cleanup policy would ignore.
    """
    changes: dict[str, str | None] = {}
    size = policy_of(attributes).retention_bytes
    if options.retention_bytes is not None:
        size = options.retention_bytes or None
        changes[RETENTION_BYTES] = None if size is None else str(size)
    if options.compact is None:
        if options.retention_bytes and never_expires(attributes):
            text = (
                f"this channel has cleanup.policy={dict(attributes)[PREFIX + POLICY]}, so size "
                "deletes nothing; to compact it and also limit its size, give compact and retention_bytes together"
            )
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        return changes
    has_age = age_s if options.retention_age_s is None else options.retention_age_s
    if options.compact and not has_age and size is None:
        return changes | {POLICY: "compact"}
    if never_expires(attributes):
        # These had no effect under ``compact`` alone, and the request does not ask for them.
        changes = {RETENTION: None, RETENTION_BYTES: None, **changes}
    return changes | {POLICY: "compact,delete" if options.compact else None}


def _whole(text: str | None, default: int) -> int:
    """Attributes are free text, so a stored value may not be a number."""
    try:
        value = int(text or "")
    except ValueError:
        return default
    return value if 0 <= value <= LONG_MAX else default


def _ratio(text: str | None, default: float) -> float:
    try:
        value = float(text or "")
    except ValueError:
        return default
    return value if 0 <= value <= 1 else default
