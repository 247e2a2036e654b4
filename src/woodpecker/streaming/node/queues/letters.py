"""Reads the rejected messages of a queue and turns them into dead letters."""

from collections.abc import Iterator
from functools import partial

import msgspec

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.queues.dead_letters import ENCODING, Source, origin, original
from woodpecker.streaming.core.queues.records import Rejection
from woodpecker.streaming.core.queues.spans import Range, merged, missing
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.core.write.admission import gone
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.channel_authorizer import find_topic
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.chunks import Handout
from woodpecker.streaming.node.queues.queue import Queue
from woodpecker.streaming.node.write.columns import problem_of
from woodpecker.streaming.settings import StreamSettings

ROUND_BYTES = 1 << 20
ROUND_READS = 200
LETTER_WORK = 10  # a letter takes as long as parsing this many records
LETTER_OVERHEAD_BYTES = 256  # the added properties, which can outweigh a small message

# A payload, key, type and properties. An empty key or type means none.
Letter = tuple[bytes, bytes, str, Properties]


@dataclass(frozen=True, slots=True, kw_only=True)
class Letters:
    """Some dead letters of one queue.

    Attributes:
        offsets: where each of them is in the queue's partition.
        expired: rejected messages that retention or compaction has removed meanwhile.
    """

    generation: int
    letters: list[Letter]
    offsets: list[int]
    expired: list[Range]


async def read_letters(leader: PchannelLeader, queue: Queue) -> Letters:
    """Return the queue's oldest dead letters, about ``ROUND_BYTES`` of them.

    Raises: Refused, WoodpeckerError.
    """
    source = await source_of(leader, queue.vcid, queue.name)
    found = Letters(generation=queue.generation, letters=[], offsets=[], expired=[])
    size_bytes, last_read, budget = 0, None, WorkBudget(leader.context.scheduler)
    ranges = queue.rejected()[:ROUND_READS]
    for first, end, why in ranges:
        handouts, reached = await queue.read(first, end, last_read)
        if reached < end and len(ranges) < ROUND_READS and queue.state.copies:
            ranges.append((reached, end, why))  # a read returns only one copy
        count = len(found.letters)
        there = merged((given.first, given.end) for given in handouts)
        found.expired.extend(missing(there, first, reached))
        for handout in handouts:
            found.letters.extend(_letters_of(handout, source, why, leader.settings))
            found.offsets.extend(range(handout.first, handout.end))
            last_read = handout.chunk
            await budget.spend(LETTER_WORK * (handout.end - handout.first))
        size_bytes += sum(
            len(letter[0]) + LETTER_OVERHEAD_BYTES for letter in found.letters[count:]
        )
        if size_bytes >= ROUND_BYTES:
            break
    return found


async def source_of(leader: PchannelLeader, vcid: int, name: str) -> Source:
    """Return the channel and partition of a queue. Raises: Refused: GONE, UNAVAILABLE."""
    channel = leader.sequencer.fold.vchannels.get(vcid)
    if channel is None:
        raise Refused(gone(vcid))
    source = partial(Source, subscription=name, created_tick=channel.tick)
    if not possible_topic(channel.name):
        return source(channel=channel.name, partition=0)
    authorizer = leader.context.authorizer
    if vcid not in authorizer.topics:
        await find_topic(authorizer, leader.context.catalog, vcid, channel.name)
    if vcid not in authorizer.topics:
        text = f"the record of channel {channel.name!r} cannot be read now"
        raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))
    topic = authorizer.topics[vcid]
    partition = int(channel.name.rpartition(":")[2]) if topic else 0
    return source(channel=topic or channel.name, partition=partition)


def _letters_of(
    handout: Handout, source: Source, why: Rejection, settings: StreamSettings
) -> Iterator[Letter]:
    part = handout.outgoing()
    messages = part.messages
    for at, payload in enumerate(messages.payloads):
        key = messages.keys[at] if messages.keys else b""
        type_ = messages.types[at] if messages.types else ""
        pairs = messages.properties[at] if messages.properties else ()
        position = part.ticks[at], part.seqs[at], part.indexes[at] if part.indexes else 0
        added = origin(source, handout.first + at, position, why.deliveries, why.reason)
        kept = (*original(pairs), *added)
        alone = Messages(payloads=[b""], keys=[key], types=[type_], properties=[kept])
        if problem_of(alone, settings) is None:
            yield bytes(payload), key, type_, kept
        else:
            # Kafka's records may have larger keys and headers than any native message.
            whole = {"payload": payload, "key": key, "type": type_, "properties": pairs}
            yield msgspec.msgpack.encode(whole), b"", "", (*added, (ENCODING, b"msgpack"))
