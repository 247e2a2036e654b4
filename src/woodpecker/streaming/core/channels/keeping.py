"""Compares how much two sets of settings let a channel keep."""

import math
from collections.abc import Iterable

from woodpecker.streaming.core.channels import default_retention
from woodpecker.streaming.core.channels.topic_attributes import (
    POLICY,
    PREFIX,
    RETENTION,
    Attributes,
)
from woodpecker.streaming.core.channels.topic_policy import (
    DELETE_RETENTION,
    MIN_LAG,
    RETENTION_BYTES,
    Options,
    marked,
    policy_of,
    settings_for,
)

# A channel's attributes, and its retention age in seconds.
type Settings = tuple[Attributes, int | None]


def stricter(settings: Settings, than: Settings) -> list[str]:
    """Name the topic settings by which the first remove messages that the second would keep."""
    policy, other = policy_of(settings[0]), policy_of(than[0])
    limits = {
        RETENTION: (settings[1], than[1]),
        RETENTION_BYTES: (policy.retention_bytes, other.retention_bytes),
    }
    if policy.compact and other.compact:
        limits[MIN_LAG] = policy.min_compaction_lag_ms, other.min_compaction_lag_ms
        limits[DELETE_RETENTION] = policy.delete_retention_ms, other.delete_retention_ms
    lower = [
        name
        for name, (limit, theirs) in limits.items()
        if limit is not None and limit < (math.inf if theirs is None else theirs)
    ]
    return [*lower, POLICY] if policy.compact and not other.compact else lower


def altered(
    settings: Settings, options: Options, given: Attributes, activate: Iterable[str]
) -> Settings:
    """Return the settings after a native change with these attributes. Raises: Refused."""
    attributes, age_s = settings
    changes = settings_for(options, attributes, age_s)
    added = ((PREFIX + name, value) for name, value in changes.items() if value is not None)
    after, age_s = default_retention.changed(
        settings,
        int(default_retention.inherited_ms(attributes) or default_retention.FOREVER),
        given=(*given, *added),
        without=[PREFIX + name for name, value in changes.items() if value is None],
        new_age_s=options.retention_age_s,
    )
    return marked(attributes, after, (*activate, *changes)), age_s
