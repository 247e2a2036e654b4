"""Reads and changes the settings of share groups for the handlers in ``configs.py``."""

from __future__ import annotations

from collections.abc import Mapping

from woodpecker.kafka.api.group_access import GroupAccess, check_queues
from woodpecker.kafka.api.login import note, refusal
from woodpecker.kafka.api.share_groups import queues_for
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.groups.share import as_consumers
from woodpecker.kafka.groups.share_settings import OF_QUEUES
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.permissions import Action


async def group_settings(context: RequestContext, name: str, action: Action) -> dict[str, str]:
    """Return the settings that a group was given, if the client may read all its topics.

    Raises:
        KafkaRefusal: GROUP_AUTHORIZATION_FAILED, UNSUPPORTED_VERSION or LEADER_NOT_AVAILABLE.
    """
    queues = await queues_for(context, name, action)
    found, access = await queues.configure(name, {}), GroupAccess(context)
    await access.load()
    if not access.reads_all(*as_consumers({}, found.vcids)):
        text = "the group reads topics that this user may not read"
        note(context, "use group", name, refused=text)
        raise KafkaRefusal(Error.GROUP_AUTHORIZATION_FAILED, text)
    return dict(found.settings)


async def check_changes(
    context: RequestContext, name: str, changes: Mapping[str, str | None]
) -> None:
    """Raise KafkaRefusal unless the client may alter the queues that these changes can reach.

    A group also applies its settings to the queue of its name in any topic that it reads later.
    """
    if changes.keys() & OF_QUEUES and refusal(context, Action.ALTER_SUBSCRIPTION, name):
        topics = [topic.name for topic in await context.topics.list()]
        check_queues(context, Action.ALTER_SUBSCRIPTION, name, topics)


async def configure_group(
    context: RequestContext, name: str, changes: Mapping[str, str | None]
) -> None:
    """Store valid changes after ``group_settings``, and apply them to the group's queues."""
    await (await queues_for(context, name, Action.CONFIGURE_GROUP)).configure(name, changes)
    note(context, "change group", name)
