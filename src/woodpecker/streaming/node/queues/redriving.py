"""Reopens the originals of dead letters in the queue that gave them up [C1600].

A restored or recreated channel uses its offsets again, so each original is read first, and must be
the message that its letter names.
"""

from bisect import bisect_left
from itertools import pairwise

from woodpecker.streaming.core.features import REOPENED_JOBS, needs_level
from woodpecker.streaming.core.message_ids import message_id
from woodpecker.streaming.core.queues.dead_letters import CONTENT_ID_PREFIX, Source, content_id
from woodpecker.streaming.core.queues.records import ReopenJobs
from woodpecker.streaming.core.queues.rules import REDRIVEN_MAX
from woodpecker.streaming.core.queues.spans import count_of, missing
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.queues import is_finished
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.chunks import Handout
from woodpecker.streaming.node.queues.letters import source_of
from woodpecker.streaming.node.queues.payloads import NEAR_OFFSETS
from woodpecker.streaming.node.queues.queue import Queue
from woodpecker.streaming.node.queues.starting import invalid
from woodpecker.streaming.requests.queues import MOST_REDRIVEN, JobsRedriven, RedriveJobs

READING_MS = 2_000  # scattered originals take long to read, and the call must not time out
AGAIN_MS = 100

type _Keys = dict[int, int | None]  # by offset, the digest of the key if the queue is ordered


async def redrive(leader: PchannelLeader, request: RedriveJobs) -> JobsRedriven:
    """Durably reopen the first of a request's messages. Raises: Refused, WoodpeckerError."""
    offsets, vcid = request.offsets, request.vcid
    is_sorted = all(a < b for a, b in pairwise([-1, *offsets]))
    if not (is_sorted and len(request.ids) == len(offsets) <= MOST_REDRIVEN):
        raise invalid(f"a redrive takes up to {MOST_REDRIVEN} ascending offsets, each with an id")
    if not await leader.has_level(REOPENED_JOBS):
        raise invalid(needs_level("a redrive", REOPENED_JOBS))
    async with leader.subscriptions.name_lock((vcid, request.name)):
        queue = await leader.queues.open(vcid, request.name)
        generation = queue.generation
        found, handled = await _find_originals(leader, queue, request)
        finished = _finished_among(leader, queue, found)
        # A record that finishes one of them must not come after the one that reopens it.
        await queue.durable()
        _check_unchanged(queue, generation)
        # A queue stops if it waits for a message that has been removed [C1033].
        counted = leader.sequencer.fold.offsets.get(vcid)
        start = max(leader.starts.sequenced(vcid).offset, counted.start if counted else 0)
        if jobs := tuple((at, found[at]) for at in finished if at >= start):
            _check_room(leader, queue, len(jobs))
            behind = leader.sequencer.acked_offset(vcid)
            await queue.reopen(ReopenJobs(channel=vcid, name=queue.name, behind=behind, jobs=jobs))
        else:
            await leader.prove()  # a newer leader may have finished them [C7]
    return JobsRedriven(handled=handled, missing=handled - sum(at >= start for at in found))


async def _find_originals(
    leader: PchannelLeader, queue: Queue, request: RedriveJobs
) -> tuple[_Keys, int]:
    """Return the messages that are still there, and how many of the offsets were looked for."""
    source, offsets = await source_of(leader, queue.vcid, queue.name), request.offsets
    oldest = leader.isolation.oldest_open(queue.vcid) if queue.settings.is_committed else None
    end = leader.sequencer.acked_offset(queue.vcid) if oldest is None else oldest.offset
    until_ms = leader.runtime.monotonic_ms() + READING_MS
    found: _Keys = {}
    at, last_read = 0, None
    while at < len(offsets) and offsets[at] < end:
        if at and leader.runtime.monotonic_ms() > until_ms:
            return found, at
        last = offsets[bisect_left(offsets, min(end, offsets[at] + NEAR_OFFSETS)) - 1]
        handouts, reached = await queue.read(offsets[at], last + 1, last_read)
        for given in handouts:
            assert given.part is not None
            for number in range(bisect_left(offsets, given.first), bisect_left(offsets, given.end)):
                offset = offsets[number]
                if _is_original(given, offset, request.ids[number], source):
                    is_ordered = queue.settings.is_ordered
                    found[offset] = given.part.keys(offset, offset + 1)[0] if is_ordered else None
            last_read = given.chunk
        at = max(at, bisect_left(offsets, reached))
    return found, len(offsets)


def _is_original(given: Handout, offset: int, identity: str, source: Source) -> bool:
    assert given.part is not None
    part = given.part.cut(offset, offset + 1)
    if identity.startswith(CONTENT_ID_PREFIX):
        key = part.messages.keys[0] if part.messages.keys else b""
        return identity == content_id(key, part.messages.payloads[0])
    position = part.ticks[0], part.seqs[0], part.indexes[0] if part.indexes else 0
    return identity == message_id(source.created_tick, source.partition, *position)


def _finished_among(leader: PchannelLeader, queue: Queue, found: _Keys) -> list[int]:
    """Return the offsets that nothing but a redrive or a reset can change any more."""
    _check_unchanged(queue, queue.generation)
    row = leader.sequencer.fold.queues.get((queue.vcid, queue.name))
    if row is None or any(not missing(row.rejected, at, at + 1) for at in found):
        # The letter that is on its way would finish the message after it was reopened.
        raise _later(
            f"queue {queue.name!r} is still sending some of these dead letters: see "
            "`woodpecker subscription describe`, and try again"
        )
    locked = queue.state.locked
    return [at for at in sorted(found) if is_finished(row, at) and not locked.overlaps(at, at + 1)]


def _check_unchanged(queue: Queue, generation: int) -> None:
    if queue.ended is not None:
        raise Refused(queue.ended)
    if queue.generation != generation:
        raise _later(f"queue {queue.name!r} was reset during the redrive: try again")


def _check_room(leader: PchannelLeader, queue: Queue, count: int) -> None:
    row = leader.sequencer.fold.queues.get((queue.vcid, queue.name))
    if row is not None and count_of(row.redriven) + count > REDRIVEN_MAX:
        raise invalid(
            f"at most {REDRIVEN_MAX:,} redriven jobs may wait in a partition of queue "
            f"{queue.name!r}: let its workers finish them, and then redrive the rest"
        )


def _later(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=AGAIN_MS))
