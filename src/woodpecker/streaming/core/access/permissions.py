"""Decides what a caller may do, from their grants (``access.py``) and ACLs (``acls.py``). Pure.

An ACL that denies an action forbids it. Otherwise an ACL or a grant can allow it [C185].
"""

from collections.abc import Collection
from enum import StrEnum
from functools import cached_property
from typing import NamedTuple

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.core.access.acls import (
    CLUSTER_NAME,
    WILDCARD,
    Acl,
    AclSet,
    Operation,
    Resource,
)
from woodpecker.streaming.core.access.grants import (
    AccessVerdict,
    Right,
    Rules,
    Who,
    depends_on_topic,
    grants_of,
    is_granted,
    is_granted_to_anyone,
    is_known,
    may,
    may_use_group,
    patterns_seen,
    possible_topic,
)
from woodpecker.streaming.core.access.ownership import Standing, as_owner, may_change


class Action(StrEnum):
    """What a request asks to do. Its value appears in the messages of refusals."""

    SEE = "see"
    READ = "read"
    READ_OFFSETS = "read the offsets of"
    WRITE = "write"
    CREATE = "create"
    DELETE = "delete"
    TRIM = "trim"
    FINISH = "finish"
    MANAGE_REPLICAS = "save or delete the replicas of"
    ADD_PARTITIONS = "add partitions to"
    SEE_SETTINGS = "see the settings of"
    CONFIGURE = "configure"

    SEE_GROUP = "see group"
    USE_GROUP = "use group"
    RESET_GROUP = "reset group"
    DELETE_GROUP = "delete group"
    SEE_GROUP_SETTINGS = "see the settings of group"
    CONFIGURE_GROUP = "configure group"

    USE_SUBSCRIPTION = "use subscription"
    RESET_SUBSCRIPTION = "reset subscription"
    ALTER_SUBSCRIPTION = "alter subscription"
    DELETE_SUBSCRIPTION = "delete subscription"

    SEE_TRANSACTIONAL_ID = "see transactional id"
    USE_TRANSACTIONAL_ID = "use transactional id"
    ABORT_TRANSACTION = "abort transaction"

    DESCRIBE_CLUSTER = "describe the cluster"
    SEE_CLUSTER_SETTINGS = "see the cluster's settings"
    CONFIGURE_CLUSTER = "configure the cluster"
    OPERATE = "operate"
    CHANGE_ACCESS = "change ACLs and passwords"


class Need(NamedTuple):
    """The ACL and the grant that allow an action. Without ``right``, any grant will do."""

    resource: Resource
    operation: Operation
    right: Right | None = None


NEEDS = {
    Action.SEE: Need(Resource.TOPIC, Operation.DESCRIBE),
    Action.READ: Need(Resource.TOPIC, Operation.READ, Right.READ),
    Action.READ_OFFSETS: Need(Resource.TOPIC, Operation.DESCRIBE, Right.READ),
    Action.WRITE: Need(Resource.TOPIC, Operation.WRITE, Right.WRITE),
    Action.CREATE: Need(Resource.TOPIC, Operation.CREATE, Right.MANAGE),
    Action.DELETE: Need(Resource.TOPIC, Operation.DELETE, Right.MANAGE),
    Action.TRIM: Need(Resource.TOPIC, Operation.DELETE, Right.MANAGE),
    # It shuts out all other writers for good, which a mere writer must not be able to do.
    Action.FINISH: Need(Resource.TOPIC, Operation.ALTER, Right.MANAGE),
    Action.MANAGE_REPLICAS: Need(Resource.TOPIC, Operation.DELETE, Right.SAVE),
    Action.ADD_PARTITIONS: Need(Resource.TOPIC, Operation.ALTER, Right.MANAGE),
    Action.SEE_SETTINGS: Need(Resource.TOPIC, Operation.DESCRIBE_CONFIGS),
    Action.CONFIGURE: Need(Resource.TOPIC, Operation.ALTER_CONFIGS, Right.MANAGE),
    Action.SEE_GROUP: Need(Resource.GROUP, Operation.DESCRIBE, Right.USE),
    Action.USE_GROUP: Need(Resource.GROUP, Operation.READ, Right.USE),
    Action.RESET_GROUP: Need(Resource.GROUP, Operation.READ, Right.USE),
    Action.DELETE_GROUP: Need(Resource.GROUP, Operation.DELETE, Right.USE),
    Action.SEE_GROUP_SETTINGS: Need(Resource.GROUP, Operation.DESCRIBE_CONFIGS, Right.USE),
    Action.CONFIGURE_GROUP: Need(Resource.GROUP, Operation.ALTER_CONFIGS, Right.USE),
    Action.USE_SUBSCRIPTION: Need(Resource.GROUP, Operation.READ, Right.USE),
    Action.RESET_SUBSCRIPTION: Need(Resource.GROUP, Operation.READ, Right.USE),
    Action.ALTER_SUBSCRIPTION: Need(Resource.GROUP, Operation.ALTER_CONFIGS, Right.USE),
    Action.DELETE_SUBSCRIPTION: Need(Resource.GROUP, Operation.DELETE, Right.USE),
    Action.SEE_TRANSACTIONAL_ID: Need(Resource.TRANSACTIONAL_ID, Operation.DESCRIBE, Right.WRITE),
    Action.USE_TRANSACTIONAL_ID: Need(Resource.TRANSACTIONAL_ID, Operation.WRITE, Right.WRITE),
    Action.ABORT_TRANSACTION: Need(Resource.CLUSTER, Operation.ALTER, Right.WRITE),
    Action.DESCRIBE_CLUSTER: Need(Resource.CLUSTER, Operation.DESCRIBE, Right.OPERATE),
    Action.SEE_CLUSTER_SETTINGS: Need(Resource.CLUSTER, Operation.DESCRIBE_CONFIGS),
    Action.CONFIGURE_CLUSTER: Need(Resource.CLUSTER, Operation.ALTER_CONFIGS, Right.OPERATE),
    Action.OPERATE: Need(Resource.CLUSTER, Operation.ALTER, Right.OPERATE),
    # No grant allows this one, because its holder could give themselves every other permission.
    Action.CHANGE_ACCESS: Need(Resource.CLUSTER, Operation.ALTER),
}
# Nobody comes to own an object by one of these [C1500].
SUBSCRIPTION_CHANGES = frozenset(
    (
        Action.RESET_GROUP,
        Action.RESET_SUBSCRIPTION,
        Action.ALTER_SUBSCRIPTION,
        Action.DELETE_SUBSCRIPTION,
    )
)
# Somebody may rely on an object that has no owner yet, so a reader may only use it [C1500].
_OWNERS_ONLY = SUBSCRIPTION_CHANGES | {Action.DELETE_GROUP}


class Permissions:
    """The permissions of one caller under one version of the rules.

    Attributes:
        is_unlimited: whether the caller is a member, or the service is open.
        has_only_acls: whether the caller is a user for whom ACLs alone decide, as in Kafka. Such a
            user lacks what comes with any grant, such as the use of groups that nobody reserved.
        is_stored: whether the caller is a stored user, and not merely a member of a group.
        caller: the owner of what the caller creates, or "" if the service has no users.
    """

    def __init__(self, rules: Rules, who: Who, host: str = "") -> None:
        user = rules.users.get(who.user)
        has_grants = bool(grants_of(rules, who))
        # An ACL for all users applies only to those whom something else admits [C301].
        is_admitted = bool(user or has_grants) or any(
            not acl.is_deny and acl.group in who.groups for acl in rules.acls
        )
        uses_acls = bool(rules.acls or (user and user.passwords))
        self.is_unlimited = who.is_member or rules.is_open
        self.is_stored = user is not None
        self.has_only_acls = is_admitted and not has_grants and uses_acls
        self.acls = AclSet(rules.acls if is_admitted else (), who.user, host, who.groups)
        self.caller = as_owner(rules, who)
        self._rules = rules
        self._who = who

    def allow(self, action: Action, name: str = "", topic: str = "") -> bool:
        """Decide whether the caller may do this to the channel, group or id called ``name``.

        This knows no owners. Whoever changes a group, subscription or replica asks ``standing`` too.

        Args:
            topic: for a partition, its topic. For a subscription, which counts as a group, the
                channel that it reads.
        """
        if self.is_unlimited:
            return True
        if self.acls.all and self.denial(action, name) is not None:
            return False
        return self._by_grant(action, name, topic) or self._by_acl(action, name, topic)

    def standing(self, action: Action, name: str, channels: Collection[str] = ()) -> Standing:
        """Return what ``may_change`` needs to decide about a subscription, group or replica [C1010].

        Args:
            channels: those that it reads. The caller's permission on them is checked separately.
        """
        rules, who = self._rules, self._who
        if self.is_unlimited:
            return Standing(caller=self.caller, manages=True)
        is_replica = action is Action.MANAGE_REPLICAS
        if not is_replica and self.denial(action, name) is not None:
            return Standing()
        # To users who have only ACLs, groups are as in Kafka.
        managing = Action.TRIM if is_replica else Action.CONFIGURE
        may_manage = bool(channels) and (is_replica or not self.has_only_acls)
        manages = may_manage and all(self.allow(managing, channel) for channel in channels)
        has_acl = not is_replica and self._by_acl(action, name, "")
        if self.has_only_acls and not (manages or has_acl):
            return Standing()
        is_free = not is_granted_to_anyone(rules, name) and (
            is_replica or may_use_group(rules, who, name)
        )
        return Standing(
            caller=self.caller,
            manages=manages,
            is_granted=has_acl or is_granted(rules, who, name, by_reading=not is_replica),
            may_create=is_free,
            may_take=is_free and not is_replica and action not in _OWNERS_ONLY,
        )

    def denial(self, action: Action, name: str) -> Acl | None:
        """Return an ACL that denies the action, if there is one."""
        resource, operation, _ = NEEDS[action]
        if resource is Resource.TOPIC:
            # This covers every spelling of a partition, without a lookup that could fail.
            name = name.partition(":")[0]
        elif resource is Resource.CLUSTER:
            name = CLUSTER_NAME
        return self.acls.denial(resource, operation, name)

    @cached_property
    def reads_everything(self) -> bool:
        """Whether the caller may read every channel, whatever its name."""
        acls = self.acls.about(Resource.TOPIC, Operation.READ)
        if any(acl.is_deny for acl in acls):
            return False
        # Only the grant "*" matches the name "*".
        return self._by_grant(Action.READ, WILDCARD, "") or any(
            acl.name == WILDCARD and not acl.is_prefix for acl in acls
        )

    @cached_property
    def may_get_producer_id(self) -> bool:
        """Whether the caller may become an idempotent producer."""
        acls, write = self.acls, (Resource.TOPIC, Operation.WRITE)
        return (
            not self.has_only_acls
            or acls.allows(Resource.CLUSTER, Operation.IDEMPOTENT_WRITE, CLUSTER_NAME)
            or any(acls.allows(*write, a.name + WILDCARD * a.is_prefix) for a in acls.about(*write))
        )

    def depends_on_topic(self, name: str) -> bool:
        """Return whether it matters if the channel ``name`` is a partition."""
        topic = possible_topic(name)
        return bool(topic) and (
            topic in self._allowed_patterns or depends_on_topic(self._rules, self._who, name)
        )

    def patterns_seen(self) -> list[str]:
        """Return sorted, non-overlapping patterns that include all channels that the caller sees."""
        return list(patterns_seen(self._rules, self._who, self._allowed_patterns))

    @cached_property
    def _allowed_patterns(self) -> frozenset[str]:
        """The topics on which ACLs allow anything, spelled as in grants."""
        return frozenset(
            acl.name + WILDCARD * acl.is_prefix
            for acl in self.acls.all
            if acl.resource is Resource.TOPIC and not acl.is_deny and _can_match_a_channel(acl)
        )

    def _by_acl(self, action: Action, name: str, topic: str) -> bool:
        resource, operation, _ = NEEDS[action]
        if action is Action.CREATE and self.acls.allows(Resource.CLUSTER, operation, CLUSTER_NAME):
            return True
        names = {Resource.TOPIC: topic or name, Resource.CLUSTER: CLUSTER_NAME}
        return self.acls.allows(resource, operation, names.get(resource, name))

    def _by_grant(self, action: Action, name: str, topic: str) -> bool:
        rules, who = self._rules, self._who
        resource, _, right = NEEDS[action]
        if self.has_only_acls or action is Action.CHANGE_ACCESS:
            return False
        if resource is Resource.GROUP:
            return self._by_grant_on_group(action, name, topic)
        # The cluster's default retention can empty any topic.
        if action is Action.CONFIGURE_CLUSTER and not self._by_grant(Action.TRIM, WILDCARD, ""):
            return False
        if right is not None:
            return may(rules, who, right, name, topic) is AccessVerdict.YES
        if resource is Resource.CLUSTER:
            return is_known(rules, who)
        return may(rules, who, Right.READ, name, topic) is not AccessVerdict.UNSEEN

    def _by_grant_on_group(self, action: Action, name: str, channel: str) -> bool:
        """Decide by the name of a Kafka group or, if it has a ``channel``, of a subscription."""
        if action in SUBSCRIPTION_CHANGES:
            return may_change(self.standing(action, name, [channel] if channel else ()), "")
        if channel and self.allow(Action.CONFIGURE, channel):
            return True
        # A reader sees all subscriptions, because they decide how long its messages are kept.
        if (
            channel
            and action is Action.SEE_GROUP
            and self._by_grant(Action.READ, channel, possible_topic(channel))
        ):
            return True
        return may_use_group(self._rules, self._who, name)


def check_effect(acl: Acl) -> None:
    """Refuse a mistyped ACL that would decide nothing. Kafka's own requests accept those.

    Raises:
        InvalidRequest: Its operation does not exist for its resource, or its name matches nothing.
    """
    used = {
        Operation.ALL,
        *(need.operation for need in NEEDS.values() if need.resource is acl.resource),
    }
    if acl.resource is Resource.CLUSTER:
        used |= {Operation.CREATE, Operation.CLUSTER_ACTION, Operation.IDEMPOTENT_WRITE}
    if acl.operation not in used:
        choices = ", ".join(operation for operation in Operation if operation in used)
        raise InvalidRequest(f"a {acl.resource} has no operation {acl.operation}: use {choices}")
    has_inner_wildcard = WILDCARD in acl.name and (acl.is_prefix or acl.name != WILDCARD)
    if has_inner_wildcard or (acl.resource is Resource.TOPIC and not _can_match_a_channel(acl)):
        raise InvalidRequest(
            f"{acl.name!r} would match no {acl.resource}: give one name, or a prefix followed by *"
        )


def _can_match_a_channel(acl: Acl) -> bool:
    """Kafka accepts names such as the literal ``orders*``, which match no topic."""
    try:
        check_name(acl.name, "channel")
    except InvalidRequest:
        return acl.name == WILDCARD and not acl.is_prefix
    return True
