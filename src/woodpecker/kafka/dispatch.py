"""Routes each Kafka request but Produce to its handler, once the client has logged in."""

from collections.abc import Awaitable, Callable
from typing import Any

from woodpecker.kafka.api import (
    acls,
    cluster,
    commits,
    configs,
    consumer_groups,
    fetch,
    group_admin,
    login,
    membership,
    offset_fetch,
    offsets,
    passwords,
    reassignments,
    share_admin,
    share_fetch,
    share_groups,
    topics,
    transaction_admin,
    transactions,
    unsupported,
)
from woodpecker.kafka.connection.running_changes import CHANGED_BY
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire import (
    acls_api,
    cluster_api,
    consumer_groups_api,
    groups_api,
    passwords_api,
    records_api,
    replicas_api,
    session_api,
    share_fetch_api,
    share_groups_api,
    topics_api,
    transaction_admin_api,
    transactions_api,
)
from woodpecker.kafka.wire.apis import REFUSED
from woodpecker.kafka.wire.frames import Request, versions_offered

Answer = Callable[[RequestContext, Any], Awaitable[object]]


_ANSWERS: dict[type[Any], Answer] = {
    records_api.InitProducerIdRequest: transactions.init_producer_id,
    transactions_api.AddPartitionsToTxnRequest: transactions.add_partitions,
    transactions_api.AddOffsetsToTxnRequest: transactions.add_offsets,
    transactions_api.EndTxnRequest: transactions.end,
    transactions_api.TxnOffsetCommitRequest: transactions.commit_offsets,
    records_api.FetchRequest: fetch.fetch,
    records_api.ListOffsetsRequest: offsets.list_offsets,
    records_api.LeaderEpochRequest: offsets.leader_epochs,
    records_api.DeleteRecordsRequest: offsets.delete_records,
    topics_api.MetadataRequest: topics.describe,
    topics_api.DescribePartitionsRequest: topics.describe_partitions,
    topics_api.CreateTopicsRequest: topics.create_topics,
    topics_api.DeleteTopicsRequest: topics.delete_topics,
    topics_api.CreatePartitionsRequest: topics.create_partitions,
    topics_api.DescribeConfigsRequest: configs.describe_configs,
    topics_api.AlterConfigsRequest: configs.alter_configs,
    topics_api.ChangeConfigsRequest: configs.change_configs,
    cluster_api.DescribeLogDirsRequest: cluster.describe_log_dirs,
    replicas_api.ElectLeadersRequest: reassignments.elect_leaders,
    replicas_api.AlterReassignmentsRequest: reassignments.alter,
    replicas_api.ListReassignmentsRequest: reassignments.list_ongoing,
    cluster_api.DescribeClientQuotasRequest: unsupported.describe_client_quotas,
    cluster_api.AlterClientQuotasRequest: unsupported.alter_client_quotas,
    cluster_api.DescribeClusterRequest: cluster.describe,
    cluster_api.ListConfigResourcesRequest: configs.list_resources,
    groups_api.FindCoordinatorRequest: membership.find_coordinator,
    groups_api.JoinGroupRequest: membership.join_group,
    groups_api.SyncGroupRequest: membership.sync_group,
    groups_api.HeartbeatRequest: membership.heartbeat,
    groups_api.LeaveGroupRequest: membership.leave_group,
    groups_api.OffsetCommitRequest: commits.commit,
    groups_api.OffsetFetchRequest: offset_fetch.fetch,
    groups_api.OffsetDeleteRequest: group_admin.delete_offsets,
    groups_api.ListGroupsRequest: group_admin.list_groups,
    groups_api.DescribeGroupsRequest: group_admin.describe_groups,
    groups_api.DeleteGroupsRequest: group_admin.delete_groups,
    consumer_groups_api.ConsumerHeartbeatRequest: consumer_groups.heartbeat,
    consumer_groups_api.ConsumerDescribeRequest: consumer_groups.describe,
    share_groups_api.ShareHeartbeatRequest: share_groups.heartbeat,
    share_groups_api.ShareDescribeRequest: share_groups.describe,
    share_groups_api.DescribeShareOffsetsRequest: share_admin.describe_offsets,
    share_groups_api.AlterShareOffsetsRequest: share_admin.alter_offsets,
    share_groups_api.DeleteShareOffsetsRequest: share_admin.delete_offsets,
    share_fetch_api.ShareFetchRequest: share_fetch.fetch,
    share_fetch_api.ShareAcknowledgeRequest: share_fetch.acknowledge,
    transaction_admin_api.ListTransactionsRequest: transaction_admin.list_transactions,
    transaction_admin_api.DescribeTransactionsRequest: transaction_admin.describe_transactions,
    transaction_admin_api.DescribeProducersRequest: transaction_admin.describe_producers,
    transaction_admin_api.WriteTxnMarkersRequest: transaction_admin.write_markers,
    acls_api.DescribeAclsRequest: acls.describe,
    acls_api.CreateAclsRequest: acls.create,
    acls_api.DeleteAclsRequest: acls.delete,
    passwords_api.DescribePasswordsRequest: passwords.describe,
    passwords_api.AlterPasswordsRequest: passwords.alter,
    session_api.SaslAuthenticateRequest: login.authenticate,
}
# These change nothing, but wait for the store. Those that follow each other can share that wait.
_READS = frozenset(
    {
        records_api.LeaderEpochRequest,
        topics_api.DescribeConfigsRequest,
        groups_api.ListGroupsRequest,
        groups_api.DescribeGroupsRequest,
        consumer_groups_api.ConsumerDescribeRequest,
        share_groups_api.ShareDescribeRequest,
        share_groups_api.DescribeShareOffsetsRequest,
        transaction_admin_api.ListTransactionsRequest,
        transaction_admin_api.DescribeTransactionsRequest,
        transaction_admin_api.DescribeProducersRequest,
    }
)
# A crowd sends mostly these, and a task would be a third of their cost.
_AT_ONCE: dict[type[Any], Callable[[RequestContext, Any], object]] = {
    groups_api.HeartbeatRequest: membership.heartbeat_at_once,
    session_api.SaslHandshakeRequest: login.begin,
    session_api.SaslAuthenticateRequest: login.authenticate_at_once,
}


def answer_at_once(context: RequestContext, request: Request) -> object:
    """Return what ``answer`` would if that needs no wait, or else None without any change."""
    kind = type(request.body)
    if (handle := _AT_ONCE.get(kind)) is not None:
        return None if context.session.changes.tasks else handle(context, request.body)
    is_versions = request.body is None or kind is session_api.ApiVersionsRequest
    return versions_offered(request) if is_versions else None


async def answer(context: RequestContext, request: Request) -> object:
    """Handle a request and return the response body or ``Last``.

    Raises:
        HangUp: The connection must be closed, for example because the client has not logged in.
    """
    kind = type(request.body)
    if request.body is None or kind is session_api.ApiVersionsRequest:
        return versions_offered(request)
    changes = context.session.changes
    may_free = (changes.tasks or kind in CHANGED_BY) and await changes.admit(request.body)
    if isinstance(request.body, session_api.SaslHandshakeRequest):
        return login.begin(context, request.body)
    if kind is not session_api.SaslAuthenticateRequest:
        login.admit_request(context, request.api.name)
    if request.api.key in REFUSED:
        return unsupported.refuse(context, request.api)
    if may_free:
        context.session.free_connection()
    elif kind in _READS:
        context.session.free_for_read()
    return await _ANSWERS[kind](context, request.body)
