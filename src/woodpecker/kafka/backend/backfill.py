"""Assigns Kafka offsets to messages that were written before the log counted offsets.

Their offsets count backwards from each channel's first counted offset. One background scan of the
old part of the log finds them all, and its result becomes the first part of the offset index. This
is done once, by whichever node leads the log when the offsets are first needed.
"""

import logging
from array import array
from dataclasses import replace
from itertools import count

from msgspec import structs

from woodpecker.base.runtime.retry import delay_ms
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.offsets import BackwardCount
from woodpecker.streaming.core.read.marks import APART_BYTES, Marking, Part
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import pieces_of

# This limit is approximate. In large logs with many channels the marks lie further apart.
MOST_MARKS = 1_000_000
PIECES_A_TURN = 1_000

_log = logging.getLogger("woodpecker.streaming")


async def count_older(leader: PchannelLeader) -> None:
    """Return once older messages have offsets, whichever leader assigned them. Safe to cancel."""
    runtime = leader.runtime
    for attempt in count(1):
        counted_from = leader.durable.counted_from
        try:
            if leader.earliest >= counted_from or await leader.index.knows_older():
                return
            _log.info(
                "%s: assigning offsets to the messages below seq %d", leader.name, counted_from
            )
            part = await _read(leader, await leader.log.earliest())
            await leader.index.put(part, earliest=leader.earliest, token=runtime.token())
        except WoodpeckerError as error:  # the store is unreachable, or the range was trimmed
            _log.warning("%s: older messages have no offsets yet: %s", leader.name, error)
            await runtime.sleep_ms(delay_ms(attempt, runtime.random()))


async def _read(leader: PchannelLeader, begin: int) -> Part:
    """Scan from ``begin`` to where counting began, and return the index part for that range."""
    runtime = leader.runtime
    end, first = leader.durable.counted_from, leader.durable.first_counted_offsets()
    marking = Marking(begin, {})
    older = BackwardCount(begin, end, first)
    looked = 0
    async with leader.log.read_batches(begin, end, follow=True) as batches:
        async for batch in batches:
            for piece in pieces_of(batch, leader.name):
                meta = piece.meta
                if (preceding := older.add(meta)) is not None:
                    column = structs.replace(meta.column, offset=preceding)
                    marking.add([structs.replace(meta, column=column)], piece.size_bytes)
                looked += 1
                if looked % PIECES_A_TURN == 0:
                    marking.apart_bytes = max(
                        APART_BYTES, marking.size_bytes * len(first) // MOST_MARKS
                    )
                    await runtime.sleep_ms(0)
    marking.cut(end)
    return _moved(marking.part(), older.offsets_at_begin())


def _moved(part: Part, starts: dict[int, int]) -> Part:
    """Shift each channel's offsets so that they begin at ``starts[vcid]`` instead of 0."""
    marks, begin = part.marks, 0
    offsets = array("q", marks.offsets)
    for vcid, end in zip(part.marked, part.ends, strict=True):
        for at in range(begin, end):
            offsets[at] += starts[vcid]
        begin = end
    vcids = sorted(starts)
    return replace(
        part,
        vcids=array("q", vcids),
        nexts=array("q", [starts[vcid] for vcid in vcids]),
        newest_ms=array("q", [-1] * len(vcids)),
        marks=replace(marks, offsets=offsets),
    )
