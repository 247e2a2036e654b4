"""The supported Kafka APIs by key, with their messages and versions."""

from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.wire import acls_api as acls
from woodpecker.kafka.wire import cluster_api as cluster
from woodpecker.kafka.wire import consumer_groups_api as consumers
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import passwords_api as passwords
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire import replicas_api as replicas
from woodpecker.kafka.wire import session_api as session
from woodpecker.kafka.wire import share_fetch_api as share_fetch
from woodpecker.kafka.wire import share_groups_api as shares
from woodpecker.kafka.wire import topics_api as topics
from woodpecker.kafka.wire import transaction_admin_api as txn_admin
from woodpecker.kafka.wire import transactions_api as txn
from woodpecker.kafka.wire import unsupported_api as unsupported

NEVER = 0x7FFF


@dataclass(frozen=True, slots=True)
class Api:
    """Describes one API. Versions ``first`` to ``last`` are negotiated with clients.

    Attributes:
        offered: The lowest version that is advertised to clients, if it differs from ``first``.
        pinned: The lowest and highest version that is accepted, if there are more than those. A
            client that is pinned to a release of Kafka, up to 4.1, sends its versions without asking.
            They are not advertised, because they add little, and the frequent requests cost more in them.
        flexible_from: The first flexible version.
        unasked: The version that our own clients send without negotiating, if it is not ``last``.
    """

    key: int
    name: str
    request: type[Any]
    response: type[Any]
    first: int
    last: int
    offered: int | None = None
    pinned: tuple[int, int] | None = None
    flexible_from: int = NEVER
    unasked: int | None = None

    @property
    def accepted(self) -> range:
        """All versions that the server answers."""
        first, last = self.pinned or (self.first, self.last)
        return range(first, last + 1)

    @property
    def usual(self) -> int:
        """The version that our own clients send without negotiating."""
        return self.last if self.unasked is None else self.unasked


METADATA = 3
API_VERSIONS = 18
SASL_HANDSHAKE = 17
SASL_AUTHENTICATE = 36
DESCRIBE_QUORUM = 55
STREAMS_HEARTBEAT = 88

# librdkafka before 2.11.1 looks for specific versions: Produce 3 and 7, Fetch 4 and 10, ListOffsets
# 1, OffsetFetch 1, OffsetCommit 2, and version 0 of the group APIs and of InitProducerId. It
# compresses only if the advertised versions of Produce begin at 0.
_ALL = (
    Api(
        0,
        "Produce",
        records.ProduceRequest,
        records.ProduceResponse,
        3,
        8,
        pinned=(3, 13),
        flexible_from=9,
        offered=0,
    ),
    Api(
        1,
        "Fetch",
        records.FetchRequest,
        records.FetchResponse,
        4,
        11,
        pinned=(4, 18),
        flexible_from=12,
    ),
    Api(
        2,
        "ListOffsets",
        records.ListOffsetsRequest,
        records.ListOffsetsResponse,
        1,
        7,
        pinned=(0, 10),
        flexible_from=6,
        unasked=5,
    ),
    Api(
        3,
        "Metadata",
        topics.MetadataRequest,
        topics.MetadataResponse,
        0,
        12,
        pinned=(0, 13),
        flexible_from=9,
        unasked=8,
    ),
    Api(
        8,
        "OffsetCommit",
        groups.OffsetCommitRequest,
        groups.OffsetCommitResponse,
        2,
        9,
        pinned=(0, 10),
        flexible_from=8,
        unasked=7,
    ),
    Api(
        9,
        "OffsetFetch",
        groups.OffsetFetchRequest,
        groups.OffsetFetchResponse,
        1,
        9,
        pinned=(0, 10),
        flexible_from=6,
        unasked=5,
    ),
    Api(
        10,
        "FindCoordinator",
        groups.FindCoordinatorRequest,
        groups.FindCoordinatorResponse,
        0,
        2,
        pinned=(0, 6),
        flexible_from=3,
    ),
    Api(
        11,
        "JoinGroup",
        groups.JoinGroupRequest,
        groups.JoinGroupResponse,
        0,
        5,
        pinned=(0, 9),
        flexible_from=6,
    ),
    Api(
        12,
        "Heartbeat",
        groups.HeartbeatRequest,
        groups.HeartbeatResponse,
        0,
        3,
        pinned=(0, 4),
        flexible_from=4,
    ),
    Api(
        13,
        "LeaveGroup",
        groups.LeaveGroupRequest,
        groups.LeaveGroupResponse,
        0,
        3,
        pinned=(0, 5),
        flexible_from=4,
    ),
    Api(
        14,
        "SyncGroup",
        groups.SyncGroupRequest,
        groups.SyncGroupResponse,
        0,
        3,
        pinned=(0, 5),
        flexible_from=4,
    ),
    Api(
        15,
        "DescribeGroups",
        groups.DescribeGroupsRequest,
        groups.DescribeGroupsResponse,
        0,
        4,
        pinned=(0, 6),
        flexible_from=5,
    ),
    Api(
        16,
        "ListGroups",
        groups.ListGroupsRequest,
        groups.ListGroupsResponse,
        0,
        5,
        flexible_from=3,
        unasked=2,
    ),
    Api(17, "SaslHandshake", session.SaslHandshakeRequest, session.SaslHandshakeResponse, 0, 1),
    Api(
        18,
        "ApiVersions",
        session.ApiVersionsRequest,
        session.ApiVersionsResponse,
        0,
        2,
        pinned=(0, 4),
        flexible_from=3,
    ),
    Api(
        19,
        "CreateTopics",
        topics.CreateTopicsRequest,
        topics.CreateTopicsResponse,
        2,
        7,
        pinned=(0, 7),
        flexible_from=5,
        unasked=4,
    ),
    Api(
        20,
        "DeleteTopics",
        topics.DeleteTopicsRequest,
        topics.DeleteTopicsResponse,
        1,
        6,
        pinned=(0, 6),
        flexible_from=4,
        unasked=3,
    ),
    Api(
        21,
        "DeleteRecords",
        records.DeleteRecordsRequest,
        records.DeleteRecordsResponse,
        0,
        1,
        pinned=(0, 2),
        flexible_from=2,
    ),
    Api(
        22,
        "InitProducerId",
        records.InitProducerIdRequest,
        records.InitProducerIdResponse,
        0,
        4,
        pinned=(0, 6),
        flexible_from=2,
        unasked=1,
    ),
    Api(
        23,
        "OffsetForLeaderEpoch",
        records.LeaderEpochRequest,
        records.LeaderEpochResponse,
        2,
        3,
        pinned=(0, 4),
        flexible_from=4,
    ),
    Api(
        24,
        "AddPartitionsToTxn",
        txn.AddPartitionsToTxnRequest,
        txn.AddPartitionsToTxnResponse,
        0,
        2,
        pinned=(0, 5),
        flexible_from=3,
    ),
    Api(
        25,
        "AddOffsetsToTxn",
        txn.AddOffsetsToTxnRequest,
        txn.AddOffsetsToTxnResponse,
        0,
        2,
        pinned=(0, 4),
        flexible_from=3,
    ),
    Api(
        26,
        "EndTxn",
        txn.EndTxnRequest,
        txn.EndTxnResponse,
        0,
        2,
        pinned=(0, 5),
        flexible_from=3,
    ),
    Api(
        28,
        "TxnOffsetCommit",
        txn.TxnOffsetCommitRequest,
        txn.TxnOffsetCommitResponse,
        0,
        3,
        pinned=(0, 5),
        flexible_from=3,
    ),
    Api(
        29,
        "DescribeAcls",
        acls.DescribeAclsRequest,
        acls.DescribeAclsResponse,
        1,
        1,
        pinned=(0, 3),
        flexible_from=2,
    ),
    Api(
        30,
        "CreateAcls",
        acls.CreateAclsRequest,
        acls.CreateAclsResponse,
        1,
        1,
        pinned=(0, 3),
        flexible_from=2,
    ),
    Api(
        31,
        "DeleteAcls",
        acls.DeleteAclsRequest,
        acls.DeleteAclsResponse,
        1,
        1,
        pinned=(0, 3),
        flexible_from=2,
    ),
    Api(
        50,
        "DescribeUserScramCredentials",
        passwords.DescribePasswordsRequest,
        passwords.DescribePasswordsResponse,
        0,
        0,
        flexible_from=0,
    ),
    Api(
        51,
        "AlterUserScramCredentials",
        passwords.AlterPasswordsRequest,
        passwords.AlterPasswordsResponse,
        0,
        0,
        flexible_from=0,
    ),
    Api(
        32,
        "DescribeConfigs",
        topics.DescribeConfigsRequest,
        topics.DescribeConfigsResponse,
        1,
        3,
        pinned=(0, 4),
        flexible_from=4,
    ),
    Api(
        33,
        "AlterConfigs",
        topics.AlterConfigsRequest,
        topics.AlterConfigsResponse,
        0,
        1,
        pinned=(0, 2),
        flexible_from=2,
    ),
    Api(
        36,
        "SaslAuthenticate",
        session.SaslAuthenticateRequest,
        session.SaslAuthenticateResponse,
        0,
        1,
        pinned=(0, 2),
        flexible_from=2,
    ),
    Api(
        37,
        "CreatePartitions",
        topics.CreatePartitionsRequest,
        topics.CreatePartitionsResponse,
        0,
        1,
        pinned=(0, 3),
        flexible_from=2,
    ),
    Api(
        42,
        "DeleteGroups",
        groups.DeleteGroupsRequest,
        groups.DeleteGroupsResponse,
        0,
        1,
        pinned=(0, 2),
        flexible_from=2,
    ),
    Api(
        44,
        "IncrementalAlterConfigs",
        topics.ChangeConfigsRequest,
        topics.AlterConfigsResponse,
        0,
        0,
        pinned=(0, 1),
        flexible_from=1,
    ),
    Api(47, "OffsetDelete", groups.OffsetDeleteRequest, groups.OffsetDeleteResponse, 0, 0),
    Api(
        27,
        "WriteTxnMarkers",
        txn_admin.WriteTxnMarkersRequest,
        txn_admin.WriteTxnMarkersResponse,
        1,
        1,
        pinned=(0, 1),
        flexible_from=1,
    ),
    Api(
        61,
        "DescribeProducers",
        txn_admin.DescribeProducersRequest,
        txn_admin.DescribeProducersResponse,
        0,
        0,
        flexible_from=0,
    ),
    Api(
        65,
        "DescribeTransactions",
        txn_admin.DescribeTransactionsRequest,
        txn_admin.DescribeTransactionsResponse,
        0,
        0,
        flexible_from=0,
    ),
    Api(
        66,
        "ListTransactions",
        txn_admin.ListTransactionsRequest,
        txn_admin.ListTransactionsResponse,
        0,
        1,
        pinned=(0, 2),
        flexible_from=0,
    ),
    Api(
        68,
        "ConsumerGroupHeartbeat",
        consumers.ConsumerHeartbeatRequest,
        consumers.ConsumerHeartbeatResponse,
        0,
        1,
        flexible_from=0,
    ),
    Api(
        69,
        "ConsumerGroupDescribe",
        consumers.ConsumerDescribeRequest,
        consumers.ConsumerDescribeResponse,
        0,
        1,
        flexible_from=0,
    ),
    Api(
        76,
        "ShareGroupHeartbeat",
        shares.ShareHeartbeatRequest,
        shares.ShareHeartbeatResponse,
        1,
        1,
        flexible_from=0,
    ),
    Api(
        77,
        "ShareGroupDescribe",
        shares.ShareDescribeRequest,
        shares.ShareDescribeResponse,
        1,
        1,
        flexible_from=0,
    ),
    Api(
        78,
        "ShareFetch",
        share_fetch.ShareFetchRequest,
        share_fetch.ShareFetchResponse,
        1,
        2,
        flexible_from=0,
    ),
    Api(
        79,
        "ShareAcknowledge",
        share_fetch.ShareAcknowledgeRequest,
        share_fetch.ShareAcknowledgeResponse,
        1,
        2,
        flexible_from=0,
    ),
    Api(
        90,
        "DescribeShareGroupOffsets",
        shares.DescribeShareOffsetsRequest,
        shares.DescribeShareOffsetsResponse,
        0,
        1,
        flexible_from=0,
    ),
    Api(
        91,
        "AlterShareGroupOffsets",
        shares.AlterShareOffsetsRequest,
        shares.AlterShareOffsetsResponse,
        0,
        0,
        flexible_from=0,
    ),
    Api(
        92,
        "DeleteShareGroupOffsets",
        shares.DeleteShareOffsetsRequest,
        shares.DeleteShareOffsetsResponse,
        0,
        0,
        flexible_from=0,
    ),
    # Without the two for reassignments, Terraform's provider deletes and recreates a topic in order
    # to change its replication factor.
    Api(
        35,
        "DescribeLogDirs",
        cluster.DescribeLogDirsRequest,
        cluster.DescribeLogDirsResponse,
        1,
        4,
        pinned=(0, 4),
        flexible_from=2,
    ),
    Api(
        43,
        "ElectLeaders",
        replicas.ElectLeadersRequest,
        replicas.ElectLeadersResponse,
        0,
        2,
        flexible_from=2,
    ),
    Api(
        45,
        "AlterPartitionReassignments",
        replicas.AlterReassignmentsRequest,
        replicas.AlterReassignmentsResponse,
        0,
        1,
        flexible_from=0,
    ),
    Api(
        46,
        "ListPartitionReassignments",
        replicas.ListReassignmentsRequest,
        replicas.ListReassignmentsResponse,
        0,
        0,
        flexible_from=0,
    ),
    Api(
        48,
        "DescribeClientQuotas",
        cluster.DescribeClientQuotasRequest,
        cluster.DescribeClientQuotasResponse,
        0,
        1,
        flexible_from=1,
    ),
    Api(
        49,
        "AlterClientQuotas",
        cluster.AlterClientQuotasRequest,
        cluster.AlterClientQuotasResponse,
        0,
        1,
        flexible_from=1,
    ),
    Api(
        60,
        "DescribeCluster",
        cluster.DescribeClusterRequest,
        cluster.DescribeClusterResponse,
        0,
        2,
        flexible_from=0,
    ),
    Api(
        75,
        "DescribeTopicPartitions",
        topics.DescribePartitionsRequest,
        topics.DescribePartitionsResponse,
        0,
        0,
        flexible_from=0,
    ),
    Api(
        74,
        "ListConfigResources",
        cluster.ListConfigResourcesRequest,
        cluster.ListConfigResourcesResponse,
        0,
        0,
        pinned=(0, 1),
        flexible_from=0,
    ),
)
APIS = {api.key: api for api in _ALL}

# These are advertised only to be refused. Otherwise librdkafka would wait in silence for a broker
# that has them, and no client would give the server a chance to log what it wanted.
_REFUSED = (
    Api(
        DESCRIBE_QUORUM,
        "DescribeQuorum",
        unsupported.UnreadRequest,
        unsupported.DescribeQuorumResponse,
        2,
        2,
        flexible_from=0,
    ),
    Api(
        STREAMS_HEARTBEAT,
        "StreamsGroupHeartbeat",
        unsupported.UnreadRequest,
        unsupported.StreamsHeartbeatResponse,
        0,
        0,
        flexible_from=0,
    ),
)
REFUSED = {api.key: api for api in _REFUSED}
