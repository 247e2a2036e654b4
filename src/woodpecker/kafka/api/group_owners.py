"""Keeps users from changing each other's groups, by the rule of ``streaming/core/access/ownership.py``.

Only a group's coordinator knows its owner, so these checks come on top of the check of its name
(``login.check_group``). Nothing may be awaited between one of them and the change that it allows.
"""

from collections.abc import Collection, Iterable

from woodpecker.kafka.api.group_access import is_readable, subscribed
from woodpecker.kafka.api.login import note, permissions_of
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.coordinator import RunningGroup
from woodpecker.kafka.groups.values import ADMIN_CLIENT
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.core.access.ownership import CLUSTER
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import ErrorCode


def check_owner(
    context: RequestContext,
    action: Action,
    name: str,
    topics: Collection[str] | None = None,
    *,
    claims: bool = False,
) -> None:
    """Raise KafkaRefusal unless the client may do this to a group that is coordinated here [C1010].

    Args:
        topics: those in which the request changes the group, if not in all.
        claims: whether the request uses the group, so that one without an owner gets one [C1500].
    """
    if not (caller := permissions_of(context).caller):
        return
    running = context.coordinator.find(name)
    state = running.log.leader.sequenced
    exists = state.has_group(name) or not running.is_idle
    owner = state.group_owners.get(name, "") if exists else None
    if owner == caller:
        return
    if _refusal(context, action, name, owner, ()) is not None:
        own = _topics_of(running, name)
        # A manager of other topics must not add them to the group.
        managed = own if topics is None or not own.issuperset(topics) else topics
        is_reader = all(is_readable(context, topic) for topic in managed)
        check_against(context, action, name, owner, managed if is_reader else ())
    if claims and not owner and state.keeps_owners and _reads_all(context, running, name):
        # An operator who sets where a new group begins does so for somebody else.
        is_for_others = caller == CLUSTER and context.session.client == ADMIN_CLIENT
        running.log.set_owner(name, "" if is_for_others else caller)


def check_against(
    context: RequestContext,
    action: Action,
    name: str,
    owner: str | None,
    topics: Iterable[str],
    error: Error = Error.GROUP_AUTHORIZATION_FAILED,
) -> None:
    """Do the same for a group or a queue whose owner and topics the caller has looked up."""
    if (
        refused := _refusal(context, action, name, owner, tuple(sorted(topics)), error)
    ) is not None:
        note(context, action, name, refused=refused.message)
        raise refused


async def check_queues(
    context: RequestContext, action: Action, group: str, topics: Iterable[Topic]
) -> None:
    """Raise KafkaRefusal unless the client may do this to a share group's queues in these topics.

    They are the native queues of the same name, which may belong to another user than the group.
    Topics that the client may not read are skipped, because the request fails for those anyway.
    """
    for topic in () if permissions_of(context).is_unlimited else topics:
        # Whoever may change any queue of this name needs no look at them.
        if is_readable(context, topic.name) and not _overrides(context, action, group, topic.name):
            found = await context.queues.progress(group, topic.name, topic.partitions[0].vcid)
            if not found:
                check_against(context, action, group, None, [topic.name])
            for owner in sorted({queue.owner for queue in found.values()}):
                check_against(context, action, group, owner, [topic.name])


def _overrides(context: RequestContext, action: Action, name: str, topic: str) -> bool:
    standing = permissions_of(context).standing(action, name, [topic])
    return standing.manages or standing.is_granted


def _refusal(
    context: RequestContext,
    action: Action,
    name: str,
    owner: str | None,
    topics: tuple[str, ...],
    error: Error = Error.GROUP_AUTHORIZATION_FAILED,
) -> KafkaRefusal | None:
    principal = context.session.principal or Principal()
    found = context.authorizer.owner_refusal(action, name, principal, owner, topics)
    if found is None:
        return None
    is_denied = found.kind is ErrorCode.DENIED
    return KafkaRefusal(error if is_denied else Error.LEADER_NOT_AVAILABLE, found.message)


def _reads_all(context: RequestContext, running: RunningGroup, name: str) -> bool:
    """Return whether the client reads the group's topics, without which it is not their group."""
    return permissions_of(context).reads_everything or all(
        is_readable(context, topic) for topic in _topics_of(running, name)
    )


def _topics_of(running: RunningGroup, name: str) -> set[str]:
    """Return the topics in which a group has offsets or queues, or to which it subscribes.

    Raises: KafkaRefusal: the names of the topics are not known now.
    """
    log, found = running.log, set(subscribed(running.group))
    if name in log.share_groups:
        found.update(log.share_groups[name].topics)
    if name in log.groups and (vcids := {vcid for vcid, _ in log.groups[name].offsets}):
        catalog = log.leader.context.catalog.copy
        if not catalog.is_whole:
            raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "this member is loading the topics")
        found.update(c.topic or c.name for c in catalog.channels.values() if c.vcid in vcids)
    return found
