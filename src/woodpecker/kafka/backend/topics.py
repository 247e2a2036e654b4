"""Presents channels as Kafka topics. Implements ``kafka.ports.Topics``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TypeVar

from woodpecker.errors import (
    AlreadyExists,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    WoodpeckerError,
)
from woodpecker.kafka.ports import NAME_RULE, KafkaRefusal, PartitionInfo, Topic, is_name
from woodpecker.kafka.topic_settings import OWN_LOG, attributes_of
from woodpecker.kafka.wire.errors import Error
from woodpecker.runtime.waves import in_waves
from woodpecker.streaming.client.calls import ask_coordinator, ask_owner
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.core.topic_attributes import (
    RETENTION,
    active_settings,
    age_of,
    needs_repair,
    repaired,
    settings_of,
)
from woodpecker.streaming.core.topic_policy import POLICY_SETTINGS
from woodpecker.streaming.requests import (
    ChangeChannel,
    Channel,
    CreateChannel,
    DeleteChannel,
    GetCommitted,
    ListChannels,
    ListEnds,
    Locate,
    Request,
)

ANSWER_MS = 15_000  # Kafka clients give up after 30 s
MOST_REMEMBERED = 100_000
LOOK_MS = 50.0
LOCATED_AT_ONCE = 256  # partitions

Reply = TypeVar("Reply")


async def ask_home(env: Environment, request: GetCommitted | ListEnds) -> object:
    """Send a request to the leader of a log that stores groups. Raises: WoodpeckerError."""
    what = f"ask the group coordinator of {request.pchannel}"
    return await ask_owner(env, request.pchannel, request, what)


class ChannelTopics:
    """Finds and manages topics through the cluster's coordinator, on one event loop.

    The coordinator reads the record of each requested topic. The pchannels of partitions above 0
    never change, so they are cached. Leaders come from the routing map.
    """

    def __init__(self, env: Environment) -> None:
        self._env = replace(env, timeout_ms=min(env.timeout_ms, ANSWER_MS))
        self._parts: dict[int, list[Channel]] = {}  # by vcid of partition 0
        # Every commit of offsets finds its topic, so the partitions above 0 are described only
        # once for each routing map.
        self._described: dict[int, tuple[PartitionInfo, ...]] = {}
        self._described_map = env.routing.map

    async def list(self) -> Sequence[Topic]:
        """Return all topics whose names are valid in Kafka, ordered by name. Raises: KafkaRefusal."""
        found = await self._listed(ListChannels(parts=True))
        named = {channel.name: channel for channel in found}
        topics = []
        for channel in found:
            if not channel.topic and is_name(channel.name):
                names = [partition_name(channel.name, at) for at in range(1, channel.partitions)]
                # A topic that lacks a partition is being deleted.
                if all(name in named for name in names):
                    topics.append(self._topic(channel, [named[name] for name in names]))
        return topics

    async def find(self, names: Sequence[str]) -> Sequence[Topic]:
        """Return the named topics that exist. Raises: KafkaRefusal."""
        wanted = [name for name in names if is_name(name)]
        if not wanted:
            return ()
        found = await self._ask(Locate(names=wanted), "find topics")
        heads = [channel for channel in found.channels if not channel.topic]
        unknown = [head for head in heads if head.partitions > 1 and head.vcid not in self._parts]
        await in_waves(self._parts_of, unknown, LOCATED_AT_ONCE, lambda head: head.partitions)
        return [self._topic(head, await self._parts_of(head)) for head in heads]

    async def channels(self, name: str) -> Sequence[Channel]:
        """Return the channels of a topic's partitions, or none if it is missing. Raises: KafkaRefusal."""
        found = await self._ask(Locate(names=[name]), "find topics")
        heads = [channel for channel in found.channels if not channel.topic]
        return [heads[0], *await self._parts_of(heads[0])] if heads else []

    async def partition_counts(self, prefix: str) -> Mapping[str, int]:
        """Return the number of partitions of every channel under a prefix. Raises: KafkaRefusal."""
        found = await self._listed(ListChannels(prefix=prefix))
        return {channel.name: channel.partitions for channel in found}

    async def create(self, name: str, partitions: int, settings: Mapping[str, str]) -> Topic:
        """Create a topic and wait until all its partitions are served. Raises: KafkaRefusal."""
        if not is_name(name):
            raise KafkaRefusal(Error.INVALID_TOPIC_EXCEPTION, f"{name!r}: {NAME_RULE}")
        attributes, age_s = repaired(
            attributes_of(settings), _age_s(settings.get(RETENTION)) or None
        )
        request = CreateChannel(
            name=name,
            request=self._env.runtime.token(),
            partitions=partitions,
            own_log=settings.get(OWN_LOG, "").strip().lower() == "true",
            retention_age_s=age_s,
            attributes=attributes,
            activate=_of_policy(settings),
        )
        made = await self._ask(request, f"create topic {name!r}", changes=True)
        return await self._served(made)

    async def delete(self, name: str) -> None:
        """Delete a topic with all its partitions. Raises: KafkaRefusal."""
        request = DeleteChannel(name=name, request=self._env.runtime.token())
        await self._ask(request, f"delete topic {name!r}", changes=True)

    async def grow(self, name: str, partitions: int) -> Topic:
        """Raise the number of a topic's partitions to ``partitions``. Raises: KafkaRefusal."""
        request = ChangeChannel(name=name, partitions=partitions)
        return await self._served(await self._ask(request, f"add partitions to {name!r}"))

    async def configure(self, name: str, settings: Mapping[str, str | None]) -> Topic:
        """Change settings of a topic. None restores the default. Raises: KafkaRefusal."""
        given = {key: value for key, value in settings.items() if value is not None}
        request = ChangeChannel(
            name=name,
            retention_age_s=_age_s(settings[RETENTION]) if RETENTION in settings else None,
            attributes=attributes_of(given),
            without=tuple(dict(attributes_of({key: "" for key in settings if key not in given}))),
            activate=_of_policy(given),
        )
        head = await self._ask(request, f"change topic {name!r}")
        if needs_repair(head.attributes, head.retention_age_s):
            # During an upgrade the coordinator may be too old to know the rule [C37].
            attributes, _ = repaired(head.attributes, head.retention_age_s)
            request = ChangeChannel(name=name, retention_age_s=0, attributes=attributes)
            head = await self._ask(request, f"change topic {name!r}")
        return await self._served(head)

    # --- internals ---

    async def _ask(self, request: Request[Reply], what: str, *, changes: bool = False) -> Reply:
        try:
            return await ask_coordinator(self._env, request, what, changes=changes)
        except WoodpeckerError as error:
            raise _refused(error) from error

    async def _listed(self, request: ListChannels) -> Sequence[Channel]:
        found: list[Channel] = []
        while True:
            page = await self._ask(request, "list topics")
            found += page.channels
            if not page.more:
                return found
            request = replace(request, start_after=found[-1].name)

    async def _parts_of(self, head: Channel) -> Sequence[Channel]:
        """Return the channels of the partitions above 0."""
        if head.partitions == 1:
            return ()
        known = self._parts.get(head.vcid, ())
        if len(known) < head.partitions - 1:
            names = [partition_name(head.name, index) for index in range(1, head.partitions)]
            found = await self._ask(Locate(names=names), f"find partitions of {head.name!r}")
            named = {channel.name: channel for channel in found.channels}
            if len(named) < len(names):
                raise KafkaRefusal(
                    Error.LEADER_NOT_AVAILABLE, f"topic {head.name!r} is being deleted"
                )
            if len(self._parts) >= MOST_REMEMBERED:
                self._parts.clear()
            known = self._parts[head.vcid] = [named[name] for name in names]
        return known[: head.partitions - 1]

    def _topic(self, head: Channel, parts: Sequence[Channel]) -> Topic:
        settings = settings_of(head.attributes, head.retention_age_s)
        partitions = (self._partition(0, head), *self._partitions_after(head, parts))
        active = frozenset(active_settings(head.attributes))
        return Topic(name=head.name, partitions=partitions, settings=settings, active=active)

    def _partitions_after(self, head: Channel, parts: Sequence[Channel]) -> Sequence[PartitionInfo]:
        routes = self._env.routing.map
        if routes is not self._described_map or len(self._described) >= MOST_REMEMBERED:
            self._described, self._described_map = {}, routes
        known = self._described.get(head.vcid, ())
        if len(known) != len(parts):
            known = tuple(self._partition(index, one) for index, one in enumerate(parts, 1))
            self._described[head.vcid] = known
        return known

    def _partition(self, index: int, channel: Channel) -> PartitionInfo:
        owner = self._env.routing.owner(channel.pchannel)
        return PartitionInfo(
            index=index,
            vcid=channel.vcid,
            leader="" if owner is None else owner.node,
            leader_epoch=channel.epoch + (0 if owner is None else owner.term),
        )

    async def _served(self, head: Channel) -> Topic:
        """Wait until every partition has a leader. Raises: KafkaRefusal: LEADER_NOT_AVAILABLE."""
        parts, runtime = await self._parts_of(head), self._env.runtime
        until_ms = runtime.monotonic_ms() + self._env.timeout_ms
        while True:
            topic = self._topic(head, parts)
            if all(partition.leader for partition in topic.partitions):
                return topic
            if runtime.monotonic_ms() >= until_ms:
                text = f"topic {head.name!r} exists, but not all of its partitions are served yet"
                raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, text)
            await runtime.sleep_ms(LOOK_MS)


def _of_policy(settings: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(name for name in settings if name in POLICY_SETTINGS)


def _age_s(retention_ms: str | None) -> int:
    """Convert ``retention.ms`` to seconds, where 0 is forever. Raises: KafkaRefusal: INVALID_CONFIG."""
    try:
        return 0 if retention_ms is None else age_of(retention_ms) or 0
    except ValueError:
        text = f"{RETENTION}={retention_ms}: milliseconds, or -1 for ever"
        raise KafkaRefusal(Error.INVALID_CONFIG, text) from None


_REASONS: tuple[tuple[type[WoodpeckerError], Error], ...] = (
    (NotFound, Error.UNKNOWN_TOPIC_OR_PARTITION),
    (AlreadyExists, Error.TOPIC_ALREADY_EXISTS),
    (InvalidRequest, Error.INVALID_REQUEST),
    (OutcomeUnknown, Error.REQUEST_TIMED_OUT),
    (Overloaded, Error.POLICY_VIOLATION),
)


def _refused(error: WoodpeckerError) -> KafkaRefusal:
    reasons = (reason for kind, reason in _REASONS if isinstance(error, kind))
    return KafkaRefusal(next(reasons, Error.LEADER_NOT_AVAILABLE), str(error))
