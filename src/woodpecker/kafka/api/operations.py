"""Computes the authorized operations that descriptions of topics, groups and the cluster carry."""

from woodpecker.kafka.api.login import permissions_of
from woodpecker.kafka.context import RequestContext
from woodpecker.streaming.core.access.acls import CLUSTER_NAME, Operation, Resource
from woodpecker.streaming.core.access.permissions import NEEDS, Action

OPERATION_CODES = {
    Operation.ALL: 2,
    Operation.READ: 3,
    Operation.WRITE: 4,
    Operation.CREATE: 5,
    Operation.DELETE: 6,
    Operation.ALTER: 7,
    Operation.DESCRIBE: 8,
    Operation.CLUSTER_ACTION: 9,
    Operation.DESCRIBE_CONFIGS: 10,
    Operation.ALTER_CONFIGS: 11,
    Operation.IDEMPOTENT_WRITE: 12,
}
_ON_TOPICS = (
    Action.SEE,
    Action.READ,
    Action.WRITE,
    Action.CREATE,
    Action.DELETE,
    Action.ADD_PARTITIONS,
    Action.SEE_SETTINGS,
    Action.CONFIGURE,
)
_ON_GROUPS = tuple(action for action, need in NEEDS.items() if need.resource is Resource.GROUP)
_ON_CLUSTER = (
    Action.DESCRIBE_CLUSTER,
    Action.SEE_CLUSTER_SETTINGS,
    Action.CONFIGURE_CLUSTER,
    Action.CHANGE_ACCESS,
)
_WITHOUT_ACTION = (Operation.CREATE, Operation.CLUSTER_ACTION, Operation.IDEMPOTENT_WRITE)


def topic_operations(context: RequestContext, name: str) -> int:
    """Return the bit field of what the client may do to a topic."""
    return _bits(context, _ON_TOPICS, name)


def group_operations(context: RequestContext, name: str) -> int:
    """Return the bit field of what the client may do to a group."""
    return _bits(context, _ON_GROUPS, name)


def cluster_operations(context: RequestContext) -> int:
    """Return the bit field for the cluster, which is empty unless the client may describe it."""
    permissions = permissions_of(context)
    if not permissions.allow(Action.DESCRIBE_CLUSTER):
        return 0
    return _bits(context, _ON_CLUSTER, "") | sum(
        1 << OPERATION_CODES[operation]
        for operation in _WITHOUT_ACTION
        if permissions.is_unlimited
        or permissions.acls.allows(Resource.CLUSTER, operation, CLUSTER_NAME)
    )


def _bits(context: RequestContext, actions: tuple[Action, ...], name: str) -> int:
    permissions = permissions_of(context)
    allowed = {NEEDS[action].operation for action in actions if permissions.allow(action, name)}
    return sum(1 << OPERATION_CODES[operation] for operation in allowed)
