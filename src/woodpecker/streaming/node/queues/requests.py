"""Answers the requests that describe, change, reset, redrive and delete queues.

They take the same permissions as for ordinary subscriptions, and the ACLs of groups apply.
"""

from dataclasses import replace
from itertools import chain

from msgspec import structs

from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.queues.spans import merged
from woodpecker.streaming.core.tables.queues import count_open_copies, finished_ranges, first_needed
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.dead_letters import DeadLetters
from woodpecker.streaming.node.queues.queue import Queue
from woodpecker.streaming.node.queues.redriving import redrive
from woodpecker.streaming.node.read.locating import position_at
from woodpecker.streaming.node.read.starts import channel_of, stable_position
from woodpecker.streaming.requests import (
    ChangeQueue,
    CreateQueue,
    Done,
    ListQueues,
    QueueReport,
    QueueReports,
    QueueRequest,
    RemoveQueue,
    ResetQueue,
)
from woodpecker.streaming.requests.queues import JobsRedriven, RedriveJobs

_CHANGEABLE = ("ack_wait_ms", "max_deliveries", "is_committed")


class QueueRequests:
    """Answers one request at a leader. Create it in the task that serves the caller."""

    def __init__(self, leader: PchannelLeader, dead_letters: DeadLetters) -> None:
        self._leader = leader
        self._dead_letters = dead_letters
        self._caller = ChannelAuthorizer(leader.context.authorizer)

    async def answer(
        self, request: QueueRequest
    ) -> QueueReport | QueueReports | JobsRedriven | Done:
        """Authorize and carry out a request. Raises: Refused, WoodpeckerError."""
        leader, fold = self._leader, self._leader.sequencer.fold
        await channel_of(leader, request.vcid)
        await self._caller.look_up(leader.context.catalog, fold, request.vcid)
        self._caller.check(request, fold)
        match request:
            case ListQueues():
                return await self._list(request)
            case CreateQueue():
                return self._report(await self._create(request))
            case ChangeQueue():
                return self._report(await self._change(request))
            case ResetQueue():
                queue = await leader.queues.open(request.vcid, request.name)
                # Another user may have created it during the wait.
                self._caller.check(request, fold)
                await queue.reset(request.start or request.offset)
                self._caller.note_done(request, fold)
                return await self._located(queue, with_ranges=False)
            case RedriveJobs():
                result = await redrive(leader, request, self._caller)
                self._caller.note_done(request, fold)
                return result
            case RemoveQueue():
                if await leader.queues.delete(request.vcid, request.name):
                    self._caller.note_done(request, fold)
                return Done()

    async def _list(self, request: ListQueues) -> QueueReports:
        leader = self._leader
        # A replaced leader would report counts that no longer change [C30].
        await leader.prove()
        names = (
            [request.name] if request.name else [n for _, n in leader.queues.names(request.vcid)]
        )
        reports = []
        for name in names:
            queue = leader.queues.find(request.vcid, name)
            is_seen = self._caller.sees_subscription(leader.sequencer.fold, request.vcid, name)
            if queue is None or not is_seen:
                continue
            if request.locate:
                report = await self._located(queue, with_ranges=bool(request.name))
            else:
                report = self._report(queue)
            if request.durable and queue.settings.is_ordered:
                await queue.durable()
            reports.append(replace(report, busiest_key=await _busiest_key(queue)))
        leader.queues.check_serving()
        return QueueReports(queues=reports)

    async def _create(self, request: CreateQueue) -> Queue:
        settings = QueueSettings(
            ack_wait_ms=request.ack_wait_ms,
            max_deliveries=request.max_deliveries,
            is_committed=request.is_committed,
            dead_letters=request.dead_letters,
            is_ordered=request.is_ordered,
            where=request.where,
            holds=request.holds,
        )
        start = request.start or request.offset
        return await self._leader.queues.open(
            request.vcid, request.name, settings, start, request.owner
        )

    async def _change(self, request: ChangeQueue) -> Queue:
        queue = await self._leader.queues.open(request.vcid, request.name)
        changes = {
            name: value for name in _CHANGEABLE if (value := getattr(request, name)) is not None
        }
        await queue.configure(structs.replace(queue.settings, **changes))
        return queue

    def _report(self, queue: Queue) -> QueueReport:
        found, settings = queue.describe(), queue.settings
        row = self._leader.sequencer.fold.queues[queue.vcid, queue.name]
        sent_back = row.redrives.sent_back
        return QueueReport(
            name=queue.name,
            ack_wait_ms=settings.ack_wait_ms,
            max_deliveries=settings.max_deliveries,
            dead_letters=settings.dead_letters,
            is_ordered=settings.is_ordered,
            is_committed=settings.is_committed,
            holds=settings.holds,
            where=settings.where,
            first=found.first,
            end=found.end,
            waiting=found.waiting,
            running=found.running,
            delayed=found.delayed,
            suspects=found.suspects,
            rejected=found.rejected,
            dead=found.dead,
            sent_back=sent_back if sent_back >= 0 else None,
            copies=count_open_copies(row),
            workers=found.workers,
            is_at_limit=found.is_at_limit,
            trouble=self._dead_letters.trouble(queue),
            owner=self._leader.sequencer.fold.owners.get((queue.vcid, queue.name), ""),
        )

    async def _located(self, queue: Queue, *, with_ranges: bool) -> QueueReport:
        report = self._report(queue)
        row = self._leader.sequencer.fold.queues.get((queue.vcid, queue.name))
        closed = (
            merged([*finished_ranges(row), *row.rejected])
            if with_ranges and row is not None
            else ()
        )
        first = report.first if row is None else max(report.first, first_needed(row))
        done = await self._position_of(queue, first, report.end)
        return replace(report, done=done, closed=list(chain.from_iterable(closed)))

    async def _position_of(self, queue: Queue, first: int, end: int) -> Position:
        """Return the position of the message at ``first``, or one that precedes it."""
        leader = self._leader
        if queue.is_overtaken:
            return Position(0)  # out of range, like the position of an ordinary subscription
        if (oldest := leader.isolation.oldest_open(queue.vcid)) is not None:
            end = min(end, oldest.offset)
        if first >= end:
            return await stable_position(leader, queue.vcid) or leader.position
        handouts, reached = await queue.read(first, first + 1)
        if not handouts and reached < end:
            handouts, reached = await queue.read(reached, end)
        if not handouts:
            return replace(await position_at(leader, queue.vcid, reached), term=leader.term)
        found = handouts[0].outgoing()
        index = found.indexes[0] if found.indexes else 0
        return Position(found.seqs[0], index, found.ticks[0], found.low, leader.term)


async def _busiest_key(queue: Queue) -> bytes:
    """Return the key with the longest backlog if the queue is at its limit, or else b""."""
    keys = queue.state.keys
    offset = None if keys is None or queue.room else keys.newest_of_busiest()
    if offset is None:
        return b""
    handouts, _ = await queue.read(offset, offset + 1)
    return bytes(handouts[0].outgoing().messages.keys[0]) if handouts else b""
