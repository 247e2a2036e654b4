"""Reopens the jobs of dead letters in the queue that gave them up [C1600].

A restored or recreated channel uses its offsets again, so each original is read first, and must be
the message that its letter names. If the offset has no message any more, the letter supplies a copy.
"""

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import field, replace
from itertools import pairwise

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.features import REOPENED_JOBS, needs_level
from woodpecker.streaming.core.message_ids import message_id, position_in
from woodpecker.streaming.core.queues.copies import (
    COPY_MAX_BYTES,
    LOG_COPIES_BYTES,
    QUEUE_COPIES_BYTES,
    content_of,
    copy_at,
    size_of,
    staging,
)
from woodpecker.streaming.core.queues.dead_letters import CONTENT_ID_PREFIX, Source, content_id
from woodpecker.streaming.core.queues.records import Copy, QueueRow, ReopenJobs
from woodpecker.streaming.core.queues.rules import REDRIVEN_MAX
from woodpecker.streaming.core.queues.spans import count_of, missing
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.queues import is_finished
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.chunks import Handout, Part, chunk_of_copy
from woodpecker.streaming.node.queues.letters import source_of
from woodpecker.streaming.node.queues.payloads import NEAR_OFFSETS
from woodpecker.streaming.node.queues.queue import Queue
from woodpecker.streaming.node.queues.starting import invalid, overtaken
from woodpecker.streaming.requests.queues import MOST_REDRIVEN, JobsRedriven, RedriveJobs

READING_MS = 2_000  # scattered originals take long to read, and the call must not time out
AGAIN_MS = 100
TICK_MAX, INDEX_MAX = 10**18, 10**9  # as in the ids that letters name

type _Keys = dict[int, int | None]  # by offset, the digest of the key if the queue is ordered


@dataclass(slots=True)
class _Found:
    """What became of the originals of the first ``handled`` letters of a request.

    Attributes:
        keys: the messages that can go back.
        taken: the offsets at which the queue has any message.
        copies: for those of ``keys`` that the channel no longer has.
    """

    handled: int = 0
    keys: _Keys = field(default_factory=dict)
    taken: set[int] = field(default_factory=set)
    copies: dict[int, Copy] = field(default_factory=dict)


async def redrive(
    leader: PchannelLeader, request: RedriveJobs, caller: ChannelAuthorizer
) -> JobsRedriven:
    """Durably reopen the first of a request's messages. Raises: Refused, WoodpeckerError."""
    _check_request(request)
    if not await leader.has_level(REOPENED_JOBS):
        raise invalid(needs_level("a redrive", REOPENED_JOBS))
    async with leader.subscriptions.name_lock((request.vcid, request.name)):
        queue = await leader.queues.open(request.vcid, request.name)
        generation, source = queue.generation, await source_of(leader, queue.vcid, queue.name)
        found = await _find_originals(leader, queue, request, source)
        _check_unchanged(queue, generation)
        known = set(_row_of(leader, queue).redrives.letters)
        new = [n for n in range(found.handled) if request.letters[n] not in known]
        found.keys = {at: found.keys[at] for n in new if (at := request.offsets[n]) in found.keys}
        _add_copies(leader, queue, request, source, found, new)
        finished = _finished_among(leader, queue, found)
        # A record that finishes one of them must not come after the one that reopens it.
        await queue.durable()
        _check_unchanged(queue, generation)
        # A queue stops if it waits for a message that has been removed [C1033].
        start = _start_of(leader, queue.vcid)
        if any(at < start and at not in found.copies for at in finished):
            raise _later(f"originals expired during the redrive of queue {queue.name!r}: try again")
        copies = tuple((at, at + 1, found.copies[at]) for at in finished if at in found.copies)
        if copies and (refusal := caller.problem(Action.WRITE, leader.sequencer.fold, queue.vcid)):
            text = f"{refusal.message}. A redrive needs that for letters whose originals are gone"
            raise Refused(replace(refusal, message=text))
        _check_room(leader, queue, len(finished), size_of(copies))
        record = ReopenJobs(
            channel=queue.vcid,
            name=queue.name,
            behind=leader.sequencer.acked_offset(queue.vcid),
            jobs=tuple((at, found.keys[at]) for at in finished),
            has_copies=bool(copies),
            letters=tuple(request.letters[n] for n in new if request.offsets[n] in found.keys),
            stored=tuple(request.stored),
            sent_back=-1 if request.sent_back is None else request.sent_back,
        )
        await queue.reopen(record, staging(queue.vcid, queue.name, copies))
        sent_back = _row_of(leader, queue).redrives.sent_back
    lost = len(new) - len(record.letters)
    return JobsRedriven(handled=found.handled, missing=lost, sent_back=sent_back)


def _check_request(request: RedriveJobs) -> None:
    columns = request.offsets, request.ids, request.letters, request.ticks, request.contents
    is_sorted = all(a < b for a, b in pairwise([-1, *request.offsets]))
    count = len(request.offsets)
    if (
        not is_sorted
        or max(count, len(request.stored)) > MOST_REDRIVEN
        or any(len(one) != count for one in columns)
    ):
        raise invalid(
            f"a redrive takes up to {MOST_REDRIVEN} ascending offsets, each with an id, a letter, "
            "a tick and a content"
        )


async def _find_originals(
    leader: PchannelLeader, queue: Queue, request: RedriveJobs, source: Source
) -> _Found:
    """Return the messages that are still there."""
    offsets, end = request.offsets, _end_of(leader, queue)
    until_ms = leader.runtime.monotonic_ms() + READING_MS
    found = _Found(handled=len(offsets))
    # Nothing is known about these, so they must not pass for removed ones.
    found.taken.update(offsets[bisect_left(offsets, end) :])
    at, last_read = 0, None
    while at < len(offsets) and offsets[at] < end:
        if at and leader.runtime.monotonic_ms() > until_ms:
            found.handled = at
            break
        last = offsets[bisect_left(offsets, min(end, offsets[at] + NEAR_OFFSETS)) - 1]
        handouts, reached = await queue.read(offsets[at], last + 1, last_read)
        for given in handouts:
            assert given.part is not None
            for number in range(bisect_left(offsets, given.first), bisect_left(offsets, given.end)):
                offset = offsets[number]
                found.taken.add(offset)
                if _is_original(given, offset, request.ids[number], source):
                    found.keys[offset] = _key_of(queue, given.part, offset)
                    # Its job may end, and its copy go, before the record is written.
                    if copy := copy_at(queue.state.copies, offset):
                        found.copies[offset] = copy
            last_read = given.chunk
        at = max(at, bisect_left(offsets, reached))
    return found


def _add_copies(
    leader: PchannelLeader, queue: Queue, request: RedriveJobs, source: Source, found: _Found,
    numbers: Iterable[int],
) -> None:  # fmt: skip
    """Take the messages that the channel no longer has from their letters [C1603]."""
    start = _start_of(leader, queue.vcid)
    for number in numbers:
        offset, content = request.offsets[number], request.contents[number]
        if (
            offset < start
            and offset not in found.copies
            and not copy_at(queue.state.copies, offset)
        ):
            # The start has passed it during the read.
            found.taken.discard(offset)
            found.keys.pop(offset, None)
        if offset in found.taken or len(content) > COPY_MAX_BYTES:
            continue
        position = _position_of(request, number, source)
        if position is None or content_of(content) is None:
            continue
        copy = Copy(*position, content)
        part = chunk_of_copy(offset, copy, leader.term).native
        assert part is not None
        part.narrow(offset, queue.settings.where)
        if part.present:
            found.keys[offset], found.copies[offset] = _key_of(queue, part, offset), copy
            if offset >= start or not queue.settings.holds:
                # After a reset, the queue may not have seen yet that the message is gone.
                queue.state.skip(offset, offset + 1)
                queue.wake()


def _position_of(request: RedriveJobs, number: int, source: Source) -> tuple[int, int, int] | None:
    """Return the position for a copy, or None if its letter is from another channel of this name."""
    identity, tick = request.ids[number], request.ticks[number]
    if not identity.startswith(CONTENT_ID_PREFIX):
        return position_in(identity, source.created_tick, source.partition)
    # The letter does not say which id its job had. No message of the channel has the seq 0.
    is_own = source.created_tick < tick < TICK_MAX
    return (tick, 0, request.offsets[number] % INDEX_MAX) if is_own else None


def _key_of(queue: Queue, part: Part, offset: int) -> int | None:
    return part.keys(offset, offset + 1)[0] if queue.settings.is_ordered else None


def _start_of(leader: PchannelLeader, vcid: int) -> int:
    counted = leader.sequencer.fold.offsets.get(vcid)
    return max(leader.starts.sequenced(vcid).offset, counted.start if counted else 0)


def _end_of(leader: PchannelLeader, queue: Queue) -> int:
    oldest = leader.isolation.oldest_open(queue.vcid) if queue.settings.is_committed else None
    return leader.sequencer.acked_offset(queue.vcid) if oldest is None else oldest.offset


def _row_of(leader: PchannelLeader, queue: Queue) -> QueueRow:
    row = leader.sequencer.fold.queues.get((queue.vcid, queue.name))
    if row is None:
        raise _later(f"queue {queue.name!r} was deleted during the redrive")
    return row


def _is_original(given: Handout, offset: int, identity: str, source: Source) -> bool:
    assert given.part is not None
    part = given.part.cut(offset, offset + 1)
    if identity.startswith(CONTENT_ID_PREFIX):
        key = part.messages.keys[0] if part.messages.keys else b""
        return identity == content_id(key, part.messages.payloads[0])
    position = part.ticks[0], part.seqs[0], part.indexes[0] if part.indexes else 0
    return identity == message_id(source.created_tick, source.partition, *position)


def _finished_among(leader: PchannelLeader, queue: Queue, found: _Found) -> list[int]:
    """Return the offsets that nothing but a redrive or a reset can change any more."""
    row, locked = _row_of(leader, queue), queue.state.locked
    if any(not missing(row.rejected, at, at + 1) for at in found.keys):
        # The letter that is on its way would finish the message after it was reopened.
        raise _later(
            f"queue {queue.name!r} is still sending some of these dead letters: see "
            "`woodpecker subscription describe`, and try again"
        )
    finished = {at for at in found.keys if is_finished(row, at) and not locked.overlaps(at, at + 1)}
    if found.keys.keys() - finished - found.taken:
        # Such a job is unfinished, but could not be delivered.
        if queue.is_overtaken:
            raise Refused(overtaken(leader, queue.vcid, queue.name))
        raise _later(f"queue {queue.name!r} still waits for some of these jobs: try again")
    return sorted(finished)


def _check_unchanged(queue: Queue, generation: int) -> None:
    if queue.ended is not None:
        raise Refused(queue.ended)
    if queue.generation != generation:
        raise _later(f"queue {queue.name!r} was reset during the redrive: try again")


def _check_room(leader: PchannelLeader, queue: Queue, count: int, copies_bytes: int) -> None:
    row, rows = _row_of(leader, queue), leader.sequencer.fold.queues.values()
    if count and count_of(row.redriven) + count > REDRIVEN_MAX:
        raise invalid(
            f"at most {REDRIVEN_MAX:,} redriven jobs may wait in a partition of queue "
            f"{queue.name!r}: let its workers finish them, and then redrive the rest"
        )
    if copies_bytes and (
        copies_bytes + size_of(row.redrives.copies) > QUEUE_COPIES_BYTES
        or copies_bytes + sum(size_of(one.redrives.copies) for one in rows) > LOG_COPIES_BYTES
    ):
        raise invalid(
            f"redriven jobs whose originals are gone may take {QUEUE_COPIES_BYTES >> 20} MiB in a "
            f"partition of queue {queue.name!r}, and {LOG_COPIES_BYTES >> 20} MiB in all queues of "
            "its log: let the workers finish them, and then redrive the rest"
        )


def _later(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=AGAIN_MS))
