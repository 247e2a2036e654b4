"""Checks that a segment's blocks form the chain that the manifest describes, up to its end E."""

from collections.abc import Sequence

from woodpecker.errors import Corrupt
from woodpecker.log.formats.block import Block, BlockHeader
from woodpecker.log.formats.sealed import IndexBuilder, encode_tail
from woodpecker.log.rules.manifest import End, Segment
from woodpecker.log.rules.register import BlockFacts, Register, fold


class ChainScan:
    """Checks the blocks of one closed segment in order, and keeps their headers and register facts.

    Args:
        segment: the segment, with its end. An OPEN one can be scanned too, but is never complete.
        where: names the log and the segment in messages.
    """

    def __init__(self, log_id: str, segment: Segment, where: str) -> None:
        self.segment = segment
        self.where = where
        self.headers: list[BlockHeader] = []
        self.facts: list[BlockFacts] = []
        self.blocks = 0
        self.first_timestamp_us = self.last_timestamp_us = 0
        self.next_seq = segment.base_seq
        self.bytes = 0
        self._log_id = log_id
        self._digest = bytes.fromhex(segment.prev_digest)

    def skip(self, known: Segment) -> None:
        """Start after the first blocks, which ``known`` describes, without their headers and facts."""
        assert known.end is not None and not self.blocks
        self.blocks, self.next_seq, self.bytes = known.end.block + 1, known.end.seq, known.bytes
        self.first_timestamp_us = known.first_timestamp_us
        self.last_timestamp_us = known.last_timestamp_us
        self._digest = bytes.fromhex(known.end.digest)

    def add(self, block: Block) -> None:
        """Take the next block. Raises: Corrupt: it does not follow the one before."""
        self.add_header(block.header, block.where)
        if block.header.has_facts:
            self.facts.append(block.facts())
        self.last_timestamp_us = max(self.last_timestamp_us, block.last_timestamp_us)

    def add_header(self, header: BlockHeader, where: str) -> None:
        """Like ``add``, but without the block's register facts and its last timestamp."""
        found = (
            header.log_id, header.segment_id, header.epoch, header.number, header.base_seq,
            header.prev_digest,
        )  # fmt: skip
        wanted = (
            self._log_id, self.segment.id, self.segment.epoch, self.blocks, self.next_seq,
            self._digest,
        )  # fmt: skip
        if found != wanted:
            raise Corrupt(
                f"{where}: {self.where}: the chain breaks at block {self.blocks} "
                f"(seq {self.next_seq}): found {_shown(found)}, expected {_shown(wanted)}",
                where=where,
            )
        if not self.blocks:
            self.first_timestamp_us = header.base_timestamp_us
        self.blocks += 1
        self.headers.append(header)
        self.next_seq = header.end_seq
        self.bytes += header.size_bytes
        self._digest = header.digest

    @property
    def end(self) -> End:
        """The end of the blocks so far."""
        return End(block=self.blocks - 1, seq=self.next_seq, digest=self._digest.hex())

    @property
    def is_complete(self) -> bool:
        """Whether the segment's last block, E, has been added."""
        end = self.segment.end
        return end is not None and self.blocks == end.block + 1

    def finish(self) -> None:
        """Check that the last block taken is E. Raises: Corrupt."""
        end = self.segment.end
        found = (self.blocks - 1, self.next_seq, self._digest.hex())
        if end is None or found != (end.block, end.seq, end.digest):
            raise Corrupt(
                f"{self.where}: block {found[0]} ends at seq {found[1]} with digest {found[2]}; "
                f"the manifest closed the segment at {end}",
                where=self.where,
            )

    def register(self, before: Register) -> Register:
        """The register after the blocks taken, given its value before the segment."""
        return fold(before, self.facts) if self.facts else before

    def tail(self, before: Register, offsets: Sequence[int], at: int) -> bytes:
        """Encode the index, register and footer of a sealed object with blocks at these offsets."""
        builder = IndexBuilder()
        for header, offset in zip(self.headers, offsets, strict=True):
            builder.add(header, offset)
        return encode_tail(
            builder,
            self.register(before),
            last_timestamp_us=self.last_timestamp_us,
            offset=at,
        )


def _shown(facts: tuple[object, ...]) -> str:
    return " ".join(fact.hex() if isinstance(fact, bytes) else str(fact) for fact in facts)
