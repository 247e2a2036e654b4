"""Tracks the blocks that were submitted to a segment and have no result yet."""

from collections.abc import Sequence

from msgspec import Struct

from woodpecker.log.formats.block import PackedBlock
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.manifest import End
from woodpecker.log.rules.register import BlockFacts, Register, fold
from woodpecker.log.write.queue import Pending


class InFlight(Struct, kw_only=True, eq=False):
    """A block that was submitted to its segment and has no result yet."""

    draft: Pending
    block: PackedBlock
    sent_ms: float
    segment_seq: int  # base_seq of its segment
    facts: BlockFacts | None  # what the block changes in the register, if anything
    # Its segment is being recovered as in a takeover, so its result is ignored.
    is_stranded: bool = False

    def doubt(self) -> Doubt:
        """Return what ``resolve`` needs to find this block's entries later."""
        header = self.block.header
        return Doubt(
            first_seq=header.base_seq,
            count=header.count,
            segment_id=header.segment_id,
            segment_seq=self.segment_seq,
        )


class Doubt(Struct, frozen=True, kw_only=True):
    """Entries of unknown outcome, and the segment they were packed for."""

    first_seq: int
    count: int
    segment_id: int
    segment_seq: int  # where that segment begins: it may have been closed far below ``first_seq``


def register_at(end: End | None, before: Register, blocks: Sequence[InFlight]) -> Register:
    """Return the register at the end E, by applying the ``blocks`` up to E to ``before``.

    ``before`` is the register after all acknowledged blocks.
    """
    last = NO_BLOCK if end is None else end.block
    return fold(before, [s.facts for s in blocks if s.facts and s.block.header.number <= last])
