"""Sets of ACLs, and the requests that each set allows. Kafka and Woodpecker must both agree."""

from dataclasses import replace

from tests.integration.access import test_permissions as made
from tests.integration.access.access_kit import TOPIC
from tests.unit.kafka.service_kit import batch, produce_request

from woodpecker.kafka.wire import cluster_api, passwords_api, replicas_api
from woodpecker.kafka.wire import consumer_groups_api as consumers
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire import share_groups_api as shares
from woodpecker.kafka.wire import topics_api as topics
from woodpecker.kafka.wire import transaction_admin_api as txn_admin
from woodpecker.kafka.wire import transactions_api as txns

GROUP, MISSING, TXN_ID = "pay.group", "pay.missing", made.TXN_ID
SPARE = "pay.spare"  # is created again for each row
OF_TOPIC, OF_BROKERS, OF_GROUP = (2, TOPIC), (4, ""), (32, MISSING)


def metadata(name, **more):
    named = [topics.MetadataTopic(name=name)]
    return topics.MetadataRequest(topics=named, allow_auto_topic_creation=False, **more)


def create(name, **more):
    new = topics.NewTopic(name=name, num_partitions=1, replication_factor=1)
    return topics.CreateTopicsRequest(topics=[new], timeout_ms=30_000, **more)


def settings(kind, name):
    asked = topics.AskedResource(resource_type=kind, resource_name=name)
    return topics.DescribeConfigsRequest(resources=[asked])


def configure(kind, name):
    changed = topics.ChangedResource(resource_type=kind, resource_name=name, configs=[])
    return topics.ChangeConfigsRequest(resources=[changed], validate_only=True)


# None of these requests changes what a later one is allowed to do.
REQUESTS = {
    "metadata": metadata(TOPIC),
    "metadata-of-missing": metadata(MISSING),
    "offsets": made.list_offsets(),
    "epoch": made.leader_epoch(),
    "fetch": made.fetch_request(),
    "producers": txn_admin.DescribeProducersRequest(topics=made.PARTITION),
    "produce": produce_request(TOPIC, batch(b"x", time_ms=-1)),
    "producer-id": records.InitProducerIdRequest(transaction_timeout_ms=1),
    "create": create(MISSING, validate_only=True),
    "delete": topics.DeleteTopicsRequest(topic_names=[SPARE], timeout_ms=30_000),
    "delete-missing": topics.DeleteTopicsRequest(topic_names=[MISSING], timeout_ms=30_000),
    "trim": made.delete_records(),
    "grow": replace(made.grow(TOPIC), validate_only=True),
    "settings": settings(*OF_TOPIC),
    "configure": configure(*OF_TOPIC),
    "find-group": groups.FindCoordinatorRequest(key=GROUP),
    "describe-group": groups.DescribeGroupsRequest(groups=[GROUP]),
    "describe-consumers": consumers.ConsumerDescribeRequest(group_ids=[GROUP]),
    "describe-shares": shares.ShareDescribeRequest(group_ids=[MISSING]),
    "heartbeat": groups.HeartbeatRequest(group_id=GROUP, generation_id=1, member_id="none"),
    "share-heartbeat": shares.ShareHeartbeatRequest(
        group_id=MISSING, member_id="none", member_epoch=1
    ),
    "commit": made.offset_commit(GROUP),
    "committed": made.offset_fetch(GROUP),
    "delete-group": groups.DeleteGroupsRequest(groups_names=[MISSING]),
    "delete-offsets": made.offset_delete(MISSING),
    "group-settings": settings(*OF_GROUP),
    "configure-group": configure(*OF_GROUP),
    "find-txn": groups.FindCoordinatorRequest(key=TXN_ID, key_type=1),
    "describe-txn": txn_admin.DescribeTransactionsRequest(transactional_ids=[TXN_ID]),
    "end-txn": txns.EndTxnRequest(**made.STRANGER, committed=False),
    "add-to-txn": made.add_partitions(TOPIC),
    "acls": replace(made.ALL_ACLS, principal_filter="User:none"),
    # Kafka 4.1 sends no response if it refuses this request and the list of users is null.
    "passwords": passwords_api.DescribePasswordsRequest(users=[]),
    "log-dirs": cluster_api.DescribeLogDirsRequest(),
    "reassign": replicas_api.AlterReassignmentsRequest(topics=[]),
    "delete-acls": made.DELETE_ACLS,
    "delete-password": made.DELETE_PASSWORD,
    "broker-settings": settings(*OF_BROKERS),
    "configure-brokers": configure(*OF_BROKERS),
}
# These are never refused. They count as allowed if the response contains the name.
LISTINGS = {
    "list-topics": (topics.MetadataRequest(), TOPIC),
    "list-groups": (groups.ListGroupsRequest(), GROUP),
}

_SEE_ONE = "metadata offsets epoch list-topics"
_SEE = f"{_SEE_ONE} metadata-of-missing delete-missing"
_READ = f"{_SEE} fetch producers"
_WRITE = f"{_SEE} produce producer-id"
_MANAGE = "create delete trim grow settings configure"
_SEE_GROUP = "find-group describe-group describe-consumers describe-shares list-groups"
_USE_GROUP = f"{_SEE_GROUP} heartbeat share-heartbeat"
_SEE_TXN = "find-txn describe-txn"
_SEE_CLUSTER = "acls passwords log-dirs list-groups"

# Each row belongs to one user. ACLs are written as in ``acl_kit.acl``.
ALLOWED = {
    "allow all group other": "",
    "allow describe topic pay.*": _SEE,
    "allow read topic pay.*": _READ,
    "allow write topic pay.*": _WRITE,
    "allow create topic pay.*": "create",
    "allow delete topic pay.*": f"{_SEE} delete trim",
    "allow alter topic pay.*": f"{_SEE} grow",
    "allow describe-configs topic pay.*": "settings",
    "allow alter-configs topic pay.*": "settings configure",
    "allow all topic *": f"{_READ} {_WRITE} {_MANAGE}",
    "allow describe topic pay.secret": _SEE_ONE,
    "allow read topic pay; allow read topic pay.secrets*; allow read topic **": "",
    "allow all topic *; deny read topic pay.secret": f"{_WRITE} {_MANAGE}",
    "allow read topic pay.secret; deny all topic p*": "",
    "allow write topic pay.*; deny write topic *": _SEE,
    "allow read topic *; deny describe topic pay.*": "fetch producers",
    "allow delete topic *; deny describe topic pay.*": "trim",
    "allow read topic * 127.0.0.1": _READ,
    "allow read topic * 192.0.2.1": "",
    "allow read topic *; deny all topic * 127.0.0.1": "",
    "allow read topic *; deny all topic * 192.0.2.1": _READ,
    "allow describe group pay.*": _SEE_GROUP,
    "allow read group pay.*": _USE_GROUP,
    "allow delete group pay.*": f"{_SEE_GROUP} delete-group delete-offsets",
    "allow describe-configs group pay.*": "group-settings",
    "allow alter-configs group pay.*": "group-settings configure-group",
    "allow describe group *; allow describe topic *": f"{_SEE_GROUP} {_SEE} committed",
    "allow read group *; allow read topic *": f"{_USE_GROUP} {_READ} committed commit",
    "allow read group *; deny read group pay.*": _SEE_GROUP,
    "allow describe transactional-id pay.*": _SEE_TXN,
    "allow write transactional-id pay.*": f"{_SEE_TXN} end-txn",
    "allow all transactional-id *; allow write topic *": f"{_SEE_TXN} {_WRITE} end-txn add-to-txn",
    "allow describe cluster": _SEE_CLUSTER,
    "allow alter cluster": f"{_SEE_CLUSTER} reassign delete-acls delete-password",
    "allow create cluster": "create",
    "allow idempotent-write cluster": "producer-id",
    "allow describe-configs cluster": "broker-settings",
    "allow alter-configs cluster": "broker-settings configure-brokers",
    "allow create topic *; deny all cluster": "create",
}
