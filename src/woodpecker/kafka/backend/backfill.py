"""Offsets for messages from before they were counted: they count down from where each channel began to.

One read of that part of the log finds them all, in the background; what it finds is the first part of the
index. It is made once, by whoever leads the log when it is first needed.
"""

from __future__ import annotations

import logging
from array import array
from dataclasses import replace
from itertools import count

from msgspec import structs

from woodpecker.errors import WoodpeckerError
from woodpecker.runtime.retry import delay_ms
from woodpecker.streaming.core.marks import APART_BYTES, Marking, Part
from woodpecker.streaming.core.offsets import delivered
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import pieces_of

MOST_MARKS = 1_000_000  # about: of large logs with many channels they lie further apart
PIECES_A_TURN = 1_000

_log = logging.getLogger("woodpecker.streaming")


async def count_older(leader: PchannelLeader) -> None:
    """Return when it is done, by this life or one before. Cancellation: at any time."""
    runtime = leader.runtime
    for attempt in count(1):
        fold = leader.sequencer.fold
        try:
            if leader.earliest >= fold.counted_from or await leader.index.knows_older():
                return
            _log.info("%s: the messages below seq %d get offsets", leader.name, fold.counted_from)
            part = await _read(leader, await leader.log.earliest())
            await leader.index.put(part, earliest=leader.earliest, token=runtime.token())
        except WoodpeckerError as error:  # the store is away, or what was read is trimmed
            _log.warning("%s: older messages have no offsets yet: %s", leader.name, error)
            await runtime.sleep_ms(delay_ms(attempt, runtime.random()))


async def _read(leader: PchannelLeader, begin: int) -> Part:
    """The part from ``begin`` to where counting began."""
    fold, runtime = leader.sequencer.fold, leader.runtime
    end, first = fold.counted_from, fold.first_counted(tick=0)
    marking, counts = Marking(begin, {}), dict.fromkeys(first, 0)
    looked = 0
    async with leader.log.read_batches(begin, end, follow=True) as batches:
        async for batch in batches:
            for piece in pieces_of(batch, leader.name):
                meta = piece.meta
                vcid, brought = meta.column.vcid, delivered(meta.column.body, meta.count)
                if brought and vcid in counts and begin <= meta.seq < end:
                    column = structs.replace(meta.column, offset=counts[vcid])
                    marking.add(structs.replace(meta, column=column), piece.size_bytes)
                    counts[vcid] += brought
                looked += 1
                if looked % PIECES_A_TURN == 0:
                    marking.apart_bytes = max(
                        APART_BYTES, marking.size_bytes * len(counts) // MOST_MARKS
                    )
                    await runtime.sleep_ms(0)
    marking.cut(end)
    return _moved(marking.part(), {vcid: one.next - counts[vcid] for vcid, one in first.items()})


def _moved(part: Part, starts: dict[int, int]) -> Part:
    """With offsets that begin at ``starts``, by vcid, and not at 0."""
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
