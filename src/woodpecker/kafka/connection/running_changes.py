"""Lets the administrative changes of one connection run together if their order cannot matter.

Tools often send one request for each topic or group, and each takes several writes to the store.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterable
from typing import Any

from woodpecker.base.runtime.shared import share_of
from woodpecker.kafka.wire import groups_api, records_api, topics_api

AT_ONCE = 64
BROKER = 4  # the type of resource
# Stands for things that cannot be named in advance, so that the request runs alone.
_ANYTHING = None


def _deleted_records(request: records_api.DeleteRecordsRequest) -> Iterable[Hashable]:
    # A deletion up to the end must not find the records of a later Produce request.
    return [
        (topic.name, partition.partition_index) if partition.offset >= 0 else _ANYTHING
        for topic in request.topics
        for partition in topic.partitions
    ]


def _deleted_topics(request: topics_api.DeleteTopicsRequest) -> Iterable[Hashable]:
    return [*request.topic_names, *(topic.name or _ANYTHING for topic in request.topics)]


def _deleted_offsets(request: groups_api.OffsetDeleteRequest) -> Iterable[Hashable]:
    return [
        (request.group_id, topic.name, partition.partition_index)
        for topic in request.topics
        for partition in topic.partitions
    ]


def _named_topics(
    request: topics_api.CreateTopicsRequest | topics_api.CreatePartitionsRequest,
) -> Iterable[Hashable]:
    return [topic.name for topic in request.topics]


def _configured(
    request: topics_api.AlterConfigsRequest | topics_api.ChangeConfigsRequest,
) -> Iterable[Hashable]:
    # A broker's settings are the defaults of all topics.
    return [
        (resource.resource_type, resource.resource_name)
        if resource.resource_type != BROKER
        else _ANYTHING
        for resource in request.resources
    ]


CHANGED_BY: dict[type[Any], Callable[[Any], Iterable[Hashable]]] = {
    records_api.DeleteRecordsRequest: _deleted_records,
    topics_api.CreateTopicsRequest: _named_topics,
    topics_api.CreatePartitionsRequest: _named_topics,
    topics_api.DeleteTopicsRequest: _deleted_topics,
    topics_api.AlterConfigsRequest: _configured,
    topics_api.ChangeConfigsRequest: _configured,
    groups_api.DeleteGroupsRequest: lambda request: request.groups_names,
    groups_api.OffsetDeleteRequest: _deleted_offsets,
}


class RunningChanges:
    """Tracks the changes that have freed their connection. They are of one kind, to different things.

    Attributes:
        tasks: The handlers of those changes, each with the things that it changes.
    """

    __slots__ = ("_kind", "tasks")

    def __init__(self) -> None:
        self.tasks: dict[asyncio.Task[Any], set[Hashable]] = {}
        self._kind: type[Any] | None = None

    async def admit(self, request: object) -> bool:
        """Wait for the changes that a request must not overtake.

        Returns whether it is such a change itself, and may free its connection.
        """
        kind = type(request)
        things: set[Hashable] = (
            set(CHANGED_BY[kind](request)) if kind in CHANGED_BY else {_ANYTHING}
        )
        may_join = kind is self._kind and _ANYTHING not in things and len(self.tasks) < AT_ONCE
        if self.tasks and not (may_join and all(map(things.isdisjoint, self.tasks.values()))):
            await asyncio.gather(*map(share_of, self.tasks), return_exceptions=True)
        if _ANYTHING in things:
            return False
        task = asyncio.current_task()
        assert task is not None
        self._kind, self.tasks[task] = kind, things
        task.add_done_callback(self.tasks.pop)
        return True
