"""Puts together the back end that the request handlers of one member work with."""

import functools
import math
from contextlib import AsyncExitStack

from woodpecker.kafka.backend.administration import ClusterAdministration
from woodpecker.kafka.backend.brokers import FRESH_MS
from woodpecker.kafka.backend.groups import LedGroups
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.native_readers import NativeReaders
from woodpecker.kafka.backend.queues import ShareQueues
from woodpecker.kafka.backend.topics import ChannelTopics, ask_home
from woodpecker.kafka.backend.transactions import LedTransactions
from woodpecker.kafka.broker_settings import DEFAULTS, BrokerSettings
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.context import Brokers, RequestContext
from woodpecker.kafka.fetch.empty_answer import Lull
from woodpecker.kafka.group_coordinator.coordinator import GroupCoordinator
from woodpecker.log.rules.ids import Kind
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.client.connection.moves import FirstLeaders, Moves, NextLeaders
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.member import Member
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.service import StreamingNode


def start_backend(
    parts: AsyncExitStack,
    member: Member,
    env: Environment,
    records: StreamRecords,
    brokers: Brokers,
    settings: BrokerSettings = DEFAULTS,
) -> RequestContext:
    """Start the group coordinator of a member that is a node, and stop it with ``parts``.

    Args:
        env: that of a streaming client, through which the member reaches the others.
    """
    node = member.node
    assert node is not None
    groups = LedGroups(node, records, env.routing.owner, functools.partial(ask_home, env))
    groups.start()
    parts.push_async_callback(groups.close)
    coordinator = GroupCoordinator(node.runtime, groups, settings)
    coordinator.start()
    parts.push_async_callback(coordinator.close)
    partitions = LedPartitions(node, settings)
    topics = ChannelTopics(env, node.catalog.copy, node.catalog.read)
    parts.push_async_callback(topics.close)
    moves = Moves(env.routing, env.runtime)
    next_leaders = NextLeaders(env.routing, env.runtime, moves, node.node, brokers.answers)
    lull = Lull()
    env.routing.watch(lambda: lull.follow(is_moving=moves.newest_ms() > -math.inf))
    return RequestContext(
        session=KafkaConnectionState(listener="", host=""),
        runtime=node.runtime,
        topics=topics,
        admin=ClusterAdministration(node, topics),
        partitions=partitions,
        transactions=LedTransactions(node, partitions),
        queues=ShareQueues(env, groups, partitions, settings),
        readers=NativeReaders(env, topics, records),
        groups=groups,
        coordinator=coordinator,
        brokers=brokers,
        authorizer=member.authorizer,
        access=member.access,
        memory=node.memory,
        scheduler=node.scheduler,
        lull=lull,
        quotas=node.quotas,
        report_producers=node.report_producers,
        since_departure_ms=moves.since_departure_ms,
        wait_for_map=moves.wait_for_change,
        wait_for_successors=next_leaders.wait,
        wait_for_leaders=FirstLeaders(env.routing, env.runtime, node.node, node.incarnation).wait,
        has_stepped_aside=_SteppingAside(node),
        has_one_disk=functools.partial(_has_one_disk, node),
        settings=settings,
    )


def _has_one_disk(node: StreamingNode, mode: str) -> bool:
    """The logs without a pin show the cluster's mode, which can change, without a request."""
    if mode:
        return mode == Kind.FILE
    leaders = (owner.serving for owner in node.owners.values() if not owner.pin)
    leader = next(filter(None, leaders), None)
    return leader is not None and LogSpace(leader.writer).kind is Kind.FILE


class _SteppingAside:
    """Says whether to turn clients away. That lasts until the others list this member again."""

    def __init__(self, node: StreamingNode) -> None:
        self._node = node
        self._until_ms = -math.inf  # infinite while the member is known to be unfit

    def __call__(self) -> bool:
        now_ms = self._node.runtime.monotonic_ms()
        if _is_unfit(self._node):
            self._until_ms = math.inf
        else:
            self._until_ms = min(self._until_ms, now_ms + FRESH_MS)
        return now_ms < self._until_ms


def _is_unfit(node: StreamingNode) -> bool:
    if not node.health_problem:
        return False
    leaders = [owner.serving for owner in node.owners.values() if owner.serving is not None]
    # A member that is cut off is not told that its logs have moved.
    for leader in leaders:
        leader.check_ownership_if_stale()
    return not leaders
