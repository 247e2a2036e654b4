"""The fields that are meant to differ from Kafka's, and those that no response can have."""

# Each reason has patterns for lines of the form ``REQUEST/LABEL/FIELD: KAFKA'S VALUE, not OURS``.
INTENDED = {
    "The manual lists the supported requests and versions.": ["ApiVersions/*/api_keys/*"],
    "More errors come with an explanation.": ["*error_message: None, not a text"],
    "The manual names these defaults.": [
        "*/max.message.bytes/value: 1048588, not 16777216",
        "*/retention.ms/value: 604800000, not -1",
        "*/share.isolation.level/value: read_uncommitted, not read_committed",
        "*heartbeat?interval?ms*: 5000, not 3000",
    ],
    "A replication factor of 0 means the default, because Go's clients send it for an unset field.": [
        "CreateTopics/contradictions/topics/no-factor/*",
        "ListConfigResources/usual/config_resources/no-factor: (missing), not {...}",
    ],
    "Few settings of brokers and groups exist or can be changed, and none has a description.": [
        "DescribeConfigs/broker/*/read_only: False, not True",
        "*/min.insync.replicas/config_source: 3, not 5",
        "DescribeConfigs/group/*/configs/consumer.*: {...}, not (missing)",
        "DescribeConfigs/group/*/configs/share.assignment.interval.ms: {...}, not (missing)",
        "DescribeConfigs/group/*/configs/share.partition.max.record.locks: {...}, not (missing)",
        "DescribeConfigs/group/*/configs/share.renew.acknowledge.enable: {...}, not (missing)",
        "DescribeConfigs/group/*/configs/streams.*: {...}, not (missing)",
        "DescribeConfigs/synonyms/*/segment.bytes/synonyms/*",
        "DescribeConfigs/synonyms/*/documentation: *, not None",
    ],
    "These settings of Kafka 4.4 would have no effect, so they are refused as unknown.": [
        "*/configs/errors.deadletterqueue.*: {...}, not (missing)",
        "*/configs/max.decompressed.message.bytes: {...}, not (missing)",
    ],
    "The data is in the store, which has no directory or size of its own.": [
        "DescribeLogDirs/*/log_dir: *, not /woodpecker",
        "DescribeLogDirs/*_bytes: *, not -1",
    ],
    "The server leaves out aborted batches, and its markers only fill the gaps.": [
        "Fetch/*/aborted_transactions: *, not None",
        "Fetch/Abort/*/records/*",
        "Fetch/Commit/*/records/1/*",
        "Fetch/uncommitted/*/records/1/*",
    ],
    "Transactions have no internal topic or coordinator's epoch, and their times are of arrival.": [
        "DescribeTransactions/*/topics/__consumer_offsets: {...}, not (missing)",
        "DescribeProducers/*/coordinator_epoch: 0, not -1",
        "DescribeProducers/*/last_timestamp: 1750000000000, not now",
    ],
    "There is no second protocol for transactions, in which each one ends with a new epoch.": [
        "EndTxn/newest/producer_*, not -1",
    ],
    "A client that knows a later leader should look for it, and not reset its offset.": [
        "OffsetForLeaderEpoch/later/*/error_code: 0, not 75",
    ],
    "A group's epoch begins at 1, and changes only if some member's assignment does.": [
        "ConsumerGroupHeartbeat/*/member_epoch: 2, not 1",
        "ConsumerGroupDescribe/usual/*_epoch: 2, not 1",
        "ConsumerGroupDescribe/empty/*_epoch: *",
        "ShareGroupDescribe/*_epoch: *",
        "ShareGroupHeartbeat/*/member_epoch: 3, not 1",
    ],
    "An acknowledgement needs its lock, also if the message is finished.": [
        "ShareAcknowledge/again/*/error_code: 0, not 121",
    ],
    "A closed session holds no locks, so it names no duration.": [
        "ShareAcknowledge/usual/acquisition_lock_timeout_ms: 30000, not 0",
    ],
    "A static leader that restarts is told that it is a follower, as before version 9.": [
        "JoinGroup/restarted/leader: *",
        "JoinGroup/restarted/skip_assignment: True, not False",
        "JoinGroup/restarted/members/*: {...}, not (missing)",
    ],
    "A refused batch gets no log start, from which producers would conclude what to send again.": [
        "Produce/no key/*/log_start_offset: 0, not -1",
    ],
    "A rebalancing group shows its protocol and subscriptions.": [
        "DescribeGroups/rebalancing/*/protocol_data: , not range",
        "DescribeGroups/rebalancing/*/member_metadata: b'', not *",
    ],
    "Kafka sends a value that means nothing, where we say that there is none.": [
        "CreateTopics/trial/*/topic_id: id of trial, not 0000*",
        "ConsumerGroupDescribe/*/subscribed_topic_regex: , not None",
        "DescribeTransactions/*/missing/*, not -1",
        "DescribeShareGroupOffsets/named/*/missing/*/leader_epoch: *, not -1",
        "Share*/current_leader/*, not -1",
    ],
}

# The parts of responses that describe what the server never has.
NEVER_SENT = {
    "AbortedTransaction": "Aborted batches are left out.",
    "ClientQuota": "There are no client quotas.",
    "QuotaValue": "There are no client quotas.",
    "NodeEndpoint": "Clients find a new leader with Metadata.",
    "OngoingTopic": "A reassignment takes no time.",
    "OngoingPartition": "A reassignment takes no time.",
}
