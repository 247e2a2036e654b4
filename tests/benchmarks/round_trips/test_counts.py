"""How many sequential requests to the store each Kafka request and each native call waits for.

On a bucket, these round trips cost far more than bytecodes, so a new request or call needs a row
here. ``python -m benchmarks.round_trips`` checks the resulting waits of real clients.
"""

import inspect

import pytest
from benchmarks.round_trips import kafka_requests, native_calls
from benchmarks.round_trips.counting import MANY, count_call, count_request
from tests.unit.kafka.distant_kit import TRIP_MS

from woodpecker import streaming
from woodpecker.kafka.backend.topics import ANSWER_MS
from woodpecker.kafka.wire.apis import APIS, REFUSED
from woodpecker.testing.virtual import run

# The most that each may wait: for one partition, for 32 in one request or channel, and for the last
# of many that are sent at once. Requests about groups or transactional ids name that many of them.
# A text in the last column says why such requests take turns. Lower a count when you can.
ONE_TRANSACTION = "each step of a transaction needs the one before, so no client pipelines them"
ONE_GROUP = "the changes of one share group exclude each other"
ONE_MEMBER = "each changes the members, against which the next request of the connection is checked"
ONE_RECORD = "all users and ACLs are one record"
ONE_LOGIN = "each step of a login needs the one before"
OWN_PROOF = "a partition that has no marker of the producer yet needs a proof of its own [C68]"
OTHER_HOLDS = "each trim also examines the holds of the other replicas"
COUNTS = {
    "Produce": (1, 1, 1),
    "Fetch": (0, 0, 0),
    "ListOffsets": (1, 2, 2),
    "ListOffsets, earliest": (0, 0, 0),
    "ListOffsets, by time": (1, 2, 2),
    "OffsetForLeaderEpoch": (1, 2, 2),
    "DeleteRecords": (2, 3, 3),
    "ApiVersions": (0, 0, 0),
    "Metadata": (0, 0, 0),
    "DescribeTopicPartitions": (0, 0, 0),
    "DescribeCluster": (0, 0, 0),
    "DescribeLogDirs": (0, 0, 0),
    "DescribeClientQuotas": (0, 0, 0),
    "AlterClientQuotas": (0, 0, 0),
    "ListConfigResources": (0, 0, 0),
    "ElectLeaders": (0, 0, 0),
    "ListPartitionReassignments": (0, 0, 0),
    "DescribeConfigs": (0, 0, 0),
    "CreateTopics": (4, 12, 6),
    "DeleteTopics": (6, 13, 7),
    "CreatePartitions": (33, 46, 48),
    "AlterConfigs": (14, 17, 14),
    "IncrementalAlterConfigs": (14, 17, 14),
    "AlterPartitionReassignments": (0, 0, 0),
    "CreateAcls": (12, 12, ONE_RECORD),
    "SaslHandshake": (0, 0, 0),
    "SaslAuthenticate": (0, 0, ONE_LOGIN),
    "DescribeAcls": (0, 0, 0),
    "DeleteAcls": (21, 21, ONE_RECORD),
    "DescribeUserScramCredentials": (0, 0, 0),
    "AlterUserScramCredentials": (12, 12, ONE_RECORD),
    "OffsetCommit": (1, 1, 2),
    "OffsetFetch": (1, 1, 2),
    "OffsetDelete": (2, 2, 3),
    "LeaveGroup": (1, 1, ONE_MEMBER),
    "ConsumerGroupHeartbeat": (1, 1, ONE_MEMBER),
    "FindCoordinator": (0, 0, 0),
    "ListGroups": (0, 0, 0),
    "JoinGroup": (1, 1, 1),
    "SyncGroup": (0, 0, 0),
    "Heartbeat": (0, 0, 0),
    "DescribeGroups": (1, 2, 2),
    "DeleteGroups": (2, 3, 3),
    "ConsumerGroupDescribe": (1, 2, 2),
    "ShareFetch": (1, 1, 1),
    "ShareAcknowledge": (1, 1, 2),
    "ShareGroupHeartbeat": (8, 9, 9),
    "DescribeShareGroupOffsets": (2, 3, 4),
    "AlterShareGroupOffsets": (3, 4, ONE_GROUP),
    "DeleteShareGroupOffsets": (3, 4, ONE_GROUP),
    "ShareGroupDescribe": (1, 2, 2),
    "AddPartitionsToTxn": (1, 1, ONE_TRANSACTION),
    "AddOffsetsToTxn": (1, 1, ONE_TRANSACTION),
    "Produce, in a producer's first transaction": (2, 2, OWN_PROOF),
    "Produce, in a later transaction": (1, 1, 1),
    "TxnOffsetCommit": (2, 2, 3),
    "DescribeProducers": (1, 1, 2),
    "WriteTxnMarkers": (1, 3, ONE_TRANSACTION),
    "InitProducerId": (2, 2, ONE_TRANSACTION),
    "ListTransactions": (2, 2, 4),
    "EndTxn": (1, 1, ONE_TRANSACTION),
    "DescribeTransactions": (1, 1, 2),
    # --- native calls ---
    "StreamingClient.create_channel": (4, 12, 12),
    "StreamingClient.create_channels": (4, 4, 4),
    "StreamingClient.open_channel": (0, 0, 0),
    "StreamingClient.list_channels": (1, 1, 2),
    "StreamingClient.describe_channels": (4, 4, 6),
    "StreamingClient.alter_channel": (13, 16, 16),
    "StreamingClient.delete_channel": (6, 13, 14),
    "StreamingClient.delete_channels": (8, 15, 18),
    "StreamingClient.broadcast": (12, 13, 15),
    "Channel.read_point": (1, 1, 2),
    "Channel.count": (5, 5, 5),
    "Channel.last": (5, 7, 5),
    "Channel.finish": (6, 6, 6),
    "Channel.is_finished": (1, 1, 2),
    "Channel.consume": (5, 6, 6),
    "Channel.consume_batches": (5, 6, 6),
    "Channel.subscriptions": (2, 4, 4),
    "Channel.lag": (3, 6, 6),
    "Channel.reset_subscription": (4, 8, 9),
    "Channel.delete_subscription": (2, 5, 6),
    # The lag of a replica without a node is measured.
    "StreamingClient.replicas": (2, 2, 2),
    "Channel.replicas": (2, 2, 2),
    "Channel.delete_replica": (10, 12, 12),
    "Channel.describe_queue": (1, 2, 2),
    "Channel.alter_queue": (4, 8, 8),
    "Channel.trim": (14, 14, 18),
    "Channel.redrive": (10, 14, 16),
    "Producer.open": (1, 5, 4),
    "Producer.send": (1, 1, 1),
    "Producer.delete": (1, 1, 1),
    "Producer.send_many": (1, 1, 1),
    "Producer.ready": (0, 0, 0),
    "Producer.flush": (1, 2, 2),
    "Producer.close": (1, 2, 2),
    "Transaction.send": (2, 2, 2),
    "Transaction.send_many": (2, 2, 2),
    "Consumption.catch_up": (4, 4, 4),
    "BatchConsumption.catch_up": (4, 4, 4),
    "Consumption.positions": (4, 4, 4),
    "BatchConsumption.positions": (4, 4, 4),
    "ChannelReplica.open": (12, 14, 14),
    "ChannelReplica.catch_up": (1, 1, 2),
    "ChannelReplica.snapshot": (22, 28, OTHER_HOLDS),
    "ChannelReplica.execute": (1, 1, 2),
    "ChannelReplica.transact": (1, 1, 2),
    "Subscription.catch_up": (3, 6, 7),
    "Subscription.open": (5, 12, 12),
    "Subscription.ack": (0, 0, 0),
    "Subscription.ack_through": (0, 0, 0),
    "Subscription.wait_until": (0, 0, 0),
    "Subscription.close": (1, 1, 1),
    "SharedSubscription.open": (8, 16, 17),
    "SharedSubscription.take": (0, 0, 0),
    "SharedSubscription.ack": (1, 2, 1),
    "SharedSubscription.nack": (1, 2, 1),
    "SharedSubscription.reject": (1, 2, 1),
    "SharedSubscription.extend": (0, 0, 0),
    "SharedSubscription.flush": (1, 2, 1),
    "SharedSubscription.close": (1, 2, 2),
}
# These wait for nothing of their own, or only repeat calls that have a row.
WITHOUT_ROW = {
    "StreamingClient.open", "StreamingClient.close", "Consumption.aclose", "BatchConsumption.aclose",
    "Producer.sleep_ms", "SharedSubscription.run", "Channel.to_iceberg",
    "ChannelReplica.wait_for", "ChannelReplica.wait_finished", "ChannelReplica.close",
}  # fmt: skip
CONCURRENT_CALLS = 8


def test_every_kafka_request_and_native_call_has_a_row():
    requests = {api.name for api in APIS.values() if api.key not in REFUSED}
    calls = {
        f"{name}.{method}"
        for name in streaming.__all__
        if inspect.isclass(kind := getattr(streaming, name)) and kind is not streaming.Standalone
        for method, _ in inspect.getmembers(kind, inspect.iscoroutinefunction)
        if not method.startswith("_")
    }
    assert (requests | calls) - set(COUNTS) == WITHOUT_ROW
    assert set(COUNTS) == {*kafka_requests.SCENES, *native_calls.SCENES}


def test_no_count_grows_with_the_partitions_or_the_requests():
    """Many take a few more steps than one, because the first goes ahead or has to come first."""
    for name, (one, wide, together) in COUNTS.items():
        assert wide - one < MANY // 2, name
        if name != "Channel.trim":
            assert isinstance(together, str) or together - wide < CONCURRENT_CALLS // 2, name


@pytest.mark.deep
def test_twice_as_many_trims_wait_no_longer():
    """Each waits for the running question about Kafka's groups, and then shares the next one."""
    half, whole = (
        run(count_call("Channel.trim", CONCURRENT_CALLS, calls))
        for calls in (CONCURRENT_CALLS // 2, CONCURRENT_CALLS)
    )
    assert whole <= half


@pytest.mark.integration
@pytest.mark.parametrize("name", COUNTS)
def test_the_counts_hold(name):
    count, calls, size = count_request, MANY, MANY
    if name in native_calls.SCENES:
        count, calls, size = count_call, CONCURRENT_CALLS, CONCURRENT_CALLS
    for most, column in zip(COUNTS[name], [(1, 1), (MANY, 1), (size, calls)], strict=True):
        if not isinstance(most, str):
            assert run(count(name, *column)) <= most, column


@pytest.mark.slow
@pytest.mark.parametrize("name", ["CreateTopics", "DeleteTopics"])
def test_a_thousand_partitions_are_done_well_before_the_request_times_out(name):
    assert run(count_request(name, 1_000, 1)) * TRIP_MS <= ANSWER_MS / 2
