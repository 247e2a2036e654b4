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
11     added partitions cut every partition; conditional writes; the holds and snapshots of replicas
12     a redrive reopens the originals of dead letters; channels grow under idle ordered queues;
       partitions with conditional writes take only their own keys; compaction follows moved keys;
       subscriptions, queues, groups and replicas have owners; the permissions ``use`` and ``save``;
       finished channels; the time of the last write, and expiry;
       messages with ``deliver_after_s``, and the timetables of queues; erasure;
       intents and floors in the catalog's head; restores of several topics into one log;
       the archive links the files of segments
=====  =======================================================================================

A new store begins at the newest level, and the level is never lowered. This version serves stores from
level 11 on, and raises an older one that far when it starts (``streaming/metadata/older_store.py``).
The step to level 12 is left to a person, so that the release before can serve the store until then.

[C49] A leader records a level in its log before it writes any record of that level. An older version
refuses unknown kinds and formats of records, but ignores new fields, and drops them when it rewrites
a record. Its members neither lead nor coordinate above their level, but its commands do not check
the level. So a new field that must not be lost is written only from its level on, and only together
with a new kind or format. Any other new field has a default that is safe to fall back to.
"""

from collections.abc import Iterable

from woodpecker.streaming.core.records import Counters, Features, NodeRecord

FIRST, OLDEST_SERVED, LEVEL = 1, 11, 12

# Stored data is read by the level that its log or store had when it was written.
COUNTING = 2
ARCHIVE = 3
SUBSCRIPTIONS_IN_LOG = BOUNDED_DELETIONS = CATALOG_SNAPSHOT = 5
REVERTS = COPIES_BY_PARTITION = 6
AUTOSCALING = 8
SESSION_SWEEPS = 9
CONDITIONS = 11

# These features wait for their level, because members of the release before may still run [C49].
# An older leader could not read the record of a redrive.
REOPENED_JOBS = 12
# An older leader would let a key into another partition than its own [C1239].
KEY_GUARDS = 12
# An older coordinator would publish added partitions without waiting for ordered queues [C965].
ORDERED_GROWTH = 12
# An older member would not know owners, and would take any grant to read for a grant on names.
OWNERS = 12
# An older leader would not answer what other partitions ask about its keys [C1425].
MOVED_KEYS = 12
# An older coordinator would ignore the condition of a deletion, and that it is to be erased.
GUARDED_DELETIONS = 12
# An older coordinator would drop the intents and floors in the catalog's head [C174] [C175].
CATALOG_INTENTS = FORGOTTEN_TOMBSTONES = 12
# An older leader could not read the record that finishes a channel.
FINISHES = 12
# An older coordinator would take the log of a restore to have one topic.
SHARED_RESTORES = 12
# An older coordinator would let no channel expire, and an older leader could not measure that.
EXPIRY = 12
# An older leader would deliver delayed jobs at once, and could not read a queue's timetable [C1610].
DELAYED_JOBS = 12
# An older leader could not read a slice whose payloads lie in a linked file.
LINKED_FILES = 12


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


def level_problem(level: int) -> str:
    """Say why this version must not write to a service at this level, or return ""."""
    if level > LEVEL:
        return (
            f"the store is at feature level {level}, and this version knows only {LEVEL}: "
            "start a newer version, because the level cannot be lowered"
        )
    if level < OLDEST_SERVED:
        return (
            f"the store is at feature level {level}, and this version needs {OLDEST_SERVED}: stop all "
            "members, back up the store with the old version, and then start this one, which raises it"
        )
    return ""


def too_old(nodes: Iterable[NodeRecord], level: int) -> list[str]:
    """Names of the nodes that are there and do not know ``level``."""
    return sorted(node.node for node in nodes if node.is_up and node.features_max < level)
