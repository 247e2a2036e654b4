"""The feature level of a store: up to which formats and kinds its members may write.

=====  =======================================================================================
1      the first release
2      offsets are counted, Kafka's batches and groups, channels with partitions, names with ``_``;
       etcd says who lives, and records of processes stand still; in buckets they are rewritten rarely
3      the archive, compaction and retention by size; Kafka's transactions and its consumer protocol
4      work queues: shared subscriptions and Kafka's share groups
5      the progress of subscriptions in the log; where the removed messages of a channel end;
       producers' names are scoped to their channel; the snapshot of the channels' records; mirrors;
       splitting a log; ACLs and passwords; the default retention; indexed segments; a bound on
       the deleted vcids that a log remembers; newer versions of CreateTopics and ListOffsets
6      protected channels; reverting the promotion of a mirror;
       copied offsets of groups that have moved; a mode for each channel; quotas on reading
7      restoring a channel into a running service; an empty cleanup policy;
       quotas that limit the modes;
       grants and ACLs for groups of users, and the users of named issuers
8      logs are split automatically, and those of a cluster that has shrunk share its PUTs
9      slices of the archive are joined up to a gigabyte; partial archives
10     barriers; broadcasts have properties, name their origin, share their appends and may expire;
       journals prove read points
11     added partitions cut every partition
=====  =======================================================================================

A new store begins at the newest level. An older one stays where it is until a person raises it, so that the
version before can still open it. It is never lowered.

[C49] A leader records a level in its log before it writes any record of that level. An older version
refuses unknown kinds and formats of records, but ignores new fields, and drops them when it rewrites
a record. Its members neither lead nor coordinate above their level, but its commands do not check
the level. So a new field that must not be lost is written only from its level on, and only together
with a new kind or format. Any other new field has a default that is safe to fall back to.
"""

from __future__ import annotations

from collections.abc import Iterable

from woodpecker.streaming.core.records import Counters, Features, NodeRecord

FIRST, LEVEL = 1, 11  # what this version knows
ANNOUNCED = 2  # from here on all know announcements, and records that say how long they stand still
# The level that each feature needs. Below it, none of the feature's records is written [C49].
ARCHIVE = KAFKA_TRANSACTIONS = CONSUMER_PROTOCOL = 3
QUEUES = 4
DEFAULT_RETENTION = KAFKA_ADMIN_VERSIONS = 5
ACLS_AND_PASSWORDS = 5
GUARDED_JOURNALS = 11
PRODUCER_NAMES_BY_CHANNEL = 5
CATALOG_SNAPSHOT = EXACT_STARTS = SUBSCRIPTIONS_IN_LOG = 5
BOUNDED_DELETIONS = 5
INDEXED_SEGMENTS = 5
MIRRORS = 5
SPLITS = 5
PROTECTION = 6
REVERTS = 6
MODES_BY_CHANNEL = 6
READ_QUOTAS = 6
# Older members would take a copier's commit for a sign that its group has not moved [C270].
COPIES_BY_PARTITION = 6
# An older coordinator would finish an interrupted one with empty partitions.
PARTIAL_RESTORES = 7
# Older members would take an empty cleanup policy for `delete`.
EMPTY_POLICY = 7
# Older members would let a channel have any mode.
LIMITS_ON_MODES = 7
GROUPS_AND_ISSUERS = 7
# Older commands drain a journal only after its member has been called safe to terminate.
JOURNALS_IN_DRAINS = 7
# A split is permanent, so none is made unasked while an upgrade can still be rolled back.
AUTOSCALING = 8
# Older members would load a whole slice or object into memory.
JOINS = 9
# Older members would go on to copy the whole log.
PARTIAL_ARCHIVES = 9
# Older members write no stamps, so they could add a user without leaving a trace [C600].
STAMPS = 9
# Earlier versions check sequence numbers in a replay, so they must not know more sessions.
SESSION_SWEEPS = 9
# An older coordinator would drop the options of a broadcast, and not keep barriers in order.
BARRIERS = 10
# An older successor would not wait for the lease of a leader that is not fenced [C822].
JOURNAL_PROOFS = 10
# An older leader would take keys that were divided by an outdated number [C961].
GROWTH_CUTS = 11
# An older leader would count the id of a dead letter towards the limits for properties.
IDS_IN_LETTERS = 11
# An older member would take access away without noting that [C1012].
ACCESS_NOTES = 11
# Members that know this level make cuts for backups. The store itself needs only level 5 for that.
CUTS = 6


def first_level(features: Features | None, counters: Counters | None) -> Features:
    """The record as it has to be: a store that nobody has ever used begins at the newest level."""
    if features is not None:
        return features
    is_new = counters is None or counters.pchannels == 0
    return Features(level=LEVEL if is_new else FIRST)


def needs_level(what: str, level: int) -> str:
    """Return the message that refuses a feature below its level."""
    advice = "upgrade all members, then run `woodpecker cluster upgrade`"
    return f"{what} needs feature level {level}: {advice}"


TOO_LOW_FOR_MODES = needs_level("a mode for one channel", MODES_BY_CHANNEL)


def too_old(nodes: Iterable[NodeRecord], level: int) -> list[str]:
    """Names of the nodes that are there and do not know ``level``."""
    return sorted(node.node for node in nodes if node.is_up and node.features_max < level)
