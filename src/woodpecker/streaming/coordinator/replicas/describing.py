"""Describes replicas for operators, and asks the leaders how far they are behind."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import NamedTuple

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.replicas.keeper import Keeper
from woodpecker.streaming.coordinator.replicas.partitions import (
    AT_ONCE,
    FollowedPartitions,
    position_of,
)
from woodpecker.streaming.coordinator.replicas.releasing import read_heads
from woodpecker.streaming.core.bookmarks import bookmark_of, positions_in
from woodpecker.streaming.core.records import VchannelRecord, partition_number
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.replicas import rules
from woodpecker.streaming.core.replicas.nodes import Nodes, Sighting
from woodpecker.streaming.core.replicas.records import ListedSnapshot, SnapshotHead
from woodpecker.streaming.core.values import Boundary
from woodpecker.streaming.requests.replicas import (
    MOST_REPORTS,
    Backlog,
    MeasureBacklog,
    ReplicaInfo,
    ReplicaNodeInfo,
    ReplicaRef,
    SnapshotInfo,
)

MEASURING_S = 3.0  # a lag that takes longer to find is unknown
STRANDED = (
    "no node can start, because messages that follow its newest snapshot were removed: save a "
    "snapshot from a node that is still running, or restore a backup"
)

Checks = Callable[[FollowedPartitions], bool]
PartitionBoundary = tuple[VchannelRecord, Boundary]


class Subject(NamedTuple):
    """One replica. It has a keeper only if its channel has a hidden log."""

    name: str
    partitions: FollowedPartitions
    nodes: Nodes
    keeper: Keeper | None


async def describe(
    runtime: Runtime,
    owners: Owners,
    topics: Sequence[VchannelRecord],
    subjects_of: Callable[[VchannelRecord], Awaitable[list[Subject]]],
    *,
    checks: Checks,
) -> list[ReplicaInfo]:
    """Describe the replicas of some channels.

    A channel whose records cannot be read appears as a replica without a name, with that problem.
    ``checks`` chooses those for which each leader is asked whether a node could start. Asking for
    all costs too much for the lists that monitoring polls.
    """
    infos: list[ReplicaInfo] = []

    async def of_topic(topic: VchannelRecord) -> list[Subject]:
        try:
            return await subjects_of(topic)
        except Refused, NotFound:
            pass  # it has just been deleted
        except WoodpeckerError as error:
            infos.append(ReplicaInfo(channel=topic.name, name="", problem=str(error)))
        return []

    subjects = [one for found in await in_pool(of_topic, topics, AT_ONCE) for one in found]
    stored = await in_pool(partial(_stored, checks=checks), subjects, AT_ONCE)
    seen = [
        [(one, _boundaries(of, one.report.bookmark)) for one in _sightings(runtime, of)]
        for of in subjects
    ]
    stopped = [
        [] if nodes else _saved_boundaries(subject, info)
        for subject, info, nodes in zip(subjects, stored, seen, strict=True)
    ]
    running = (pair for nodes in seen for _, own in nodes for pair in own)
    backlogs = await _measure(owners, chain(running, *stopped))
    for subject, info, nodes, saved in zip(subjects, stored, seen, stopped, strict=True):
        found = [
            _node(runtime, subject, one, [backlogs.get((at.vcid, end)) for at, end in own])
            for one, own in nodes
        ]
        found.sort(key=lambda node: node.node)
        messages, age_ms = _lag([backlogs.get((at.vcid, boundary)) for at, boundary in saved])
        vanished = subject.nodes.vanished
        if info.is_registered or found or vanished:
            infos.append(
                replace(info, nodes=found, lag_messages=messages, lag_ms=age_ms, vanished=vanished)
            )
    return sorted(infos, key=lambda info: info.channel)


def _sightings(runtime: Runtime, subject: Subject) -> list[Sighting]:
    ref = ReplicaRef(channel=subject.partitions.channel, name=subject.name)
    return subject.nodes.sightings(ref, runtime.monotonic_ms())


async def _stored(subject: Subject, *, checks: Checks) -> ReplicaInfo:
    partitions, keeper = subject.partitions, subject.keeper
    info = ReplicaInfo(
        channel=partitions.channel, name=subject.name, partition=partitions.partition
    )
    if keeper is None or (record := keeper.record) is None or record.is_deleting:
        return info
    problem = keeper.problem
    try:
        heads, problems = await read_heads(keeper.log, record, rules.needed(record))
    except WoodpeckerError as error:
        heads, problems, problem = {}, {}, problem or f"its snapshots cannot be read: {error}"
    usable = [heads[one.number] for one in rules.intact(record) if one.number in heads]
    if usable and not problem and checks(partitions) and await _is_passed(partitions, usable[0]):
        # A newer snapshot may have been listed meanwhile, and trimmed the channel.
        problem = STRANDED if keeper.record == record else ""
    snapshots = [
        replace(
            _snapshot(one, heads.get(one.number), partitions.first_number),
            problem=one.problem or problems.get(one.number, ""),
            is_retired=one in record.retired,
        )
        for one in sorted(rules.needed(record), key=lambda one: -one.number)
    ]
    return replace(
        info,
        is_registered=True,
        keep=record.keep,
        stored_bytes=record.stored_bytes,
        snapshots=snapshots,
        problem=problem,
    )


async def _is_passed(partitions: FollowedPartitions, newest: SnapshotHead) -> bool:
    """Whether the channel is known to lack something that follows a snapshot."""
    with suppress(TimeoutError, Refused, WoodpeckerError):
        async with asyncio.timeout(MEASURING_S):
            verdict = await partitions.misfit(newest.positions)
            return verdict is not None and verdict.is_in_history
    return False


def _snapshot(listed: ListedSnapshot, head: SnapshotHead | None, first: int) -> SnapshotInfo:
    if head is None:
        return SnapshotInfo(number=listed.number)
    positions = [position_of(saved, at).before() for at, saved in enumerate(head.positions, first)]
    tombstones = [saved.tombstones_end for saved in head.positions]
    return SnapshotInfo(
        number=head.number,
        saved_ms=head.saved_ms,
        size=head.size,
        messages=head.messages,
        node=head.node,
        form=head.form,
        bookmark=bookmark_of(positions, tombstones, head.messages, head.replica)
        if positions
        else "",
        log=head.folder.log,
        store=head.folder.store,
    )


def _saved_boundaries(subject: Subject, info: ReplicaInfo) -> list[PartitionBoundary]:
    """Return where a new node would start in each partition, or nothing if that is unknown."""
    if info.is_registered and not info.snapshots:
        with suppress(Refused):
            return [(record, Boundary(0)) for record in subject.partitions.records()]
    usable = [one for one in info.snapshots if not (one.problem or one.is_retired)]
    return _boundaries(subject, usable[0].bookmark) if usable else []


def _boundaries(subject: Subject, bookmark: str) -> list[PartitionBoundary]:
    """Return where a bookmark stands in each partition, or nothing if that is unknown."""
    try:
        named = {at.partition: at for at in positions_in(bookmark)}
        records = subject.partitions.records()
    except InvalidRequest, Refused:
        return []
    return [(record, named.get(partition_number(record), Boundary(0))) for record in records]


async def _measure(
    owners: Owners, boundaries: Iterable[PartitionBoundary]
) -> dict[tuple[int, Boundary], Backlog]:
    """Ask each leader once for all nodes. What a leader does not answer in time is left out."""
    wanted: dict[int, tuple[VchannelRecord, set[Boundary]]] = {}
    for record, position in boundaries:
        wanted.setdefault(record.vcid, (record, set()))[1].add(position)
    found: dict[tuple[int, Boundary], Backlog] = {}

    async def ask(vcid: int) -> None:
        record, positions = wanted[vcid][0], sorted(wanted[vcid][1])[:MOST_REPORTS]
        request = MeasureBacklog(pchannel=owners.holder(record), vcid=vcid, positions=positions)
        with suppress(Refused):
            reply = await owners.call(request.pchannel, lambda _: request, patience_ms=0)
            found.update(zip(((vcid, at) for at in positions), reply.backlogs, strict=True))

    with suppress(TimeoutError):
        async with asyncio.timeout(MEASURING_S):
            await in_pool(ask, list(wanted), AT_ONCE)
    return found


def _lag(backlogs: Sequence[Backlog | None]) -> tuple[int, int]:
    """Return the messages and their greatest age, or -1 for both unless all partitions are known."""
    known = [backlog for backlog in backlogs if backlog is not None]
    if not known or len(known) < len(backlogs):
        return -1, -1
    return sum(backlog.messages for backlog in known), max(backlog.age_ms for backlog in known)


def _node(
    runtime: Runtime, subject: Subject, seen: Sighting, backlogs: Sequence[Backlog | None]
) -> ReplicaNodeInfo:
    report, now_ms = seen.report, runtime.monotonic_ms()
    record = subject.keeper and subject.keeper.record
    loading = subject.nodes.load_of(report.session, now_ms)
    lag_messages, lag_ms = _lag(backlogs)
    return ReplicaNodeInfo(
        node=report.node,
        session=report.session[:8],  # whoever knows all of it could end the node's leases
        state=report.state,
        bookmark=report.bookmark,
        error=report.error,
        silent_ms=int(now_ms - seen.heard_ms),
        unmoved_ms=int(now_ms - seen.moved_ms),
        lag_messages=lag_messages,
        lag_ms=lag_ms,
        loading_number=-1 if loading is None else loading,
        is_saving=bool(record and record.saving and record.saving.session == report.session),
        failed_saves=report.failed_saves,
    )
