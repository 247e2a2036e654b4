"""Rebuilds a node's copies from the records of its journal.

Records are processed in order, but a block that was moved appears after its successors, and its
original file may be gone. So blocks are collected by number and checked at the end. A copy has lost
blocks if any is missing up to the highest number that a record mentions. It then keeps the blocks
before the first hole, and is marked *unsure* (``log/rules/segment_copy.py``).
"""

from collections.abc import Sequence

from msgspec.structs import replace

from woodpecker.errors import Corrupt
from woodpecker.log.formats.header import BlockHeader
from woodpecker.log.formats.journal import (
    BLOCK_KINDS,
    Kind,
    RecordHeader,
    decode_copy,
    decode_fence,
)
from woodpecker.log.formats.journal_walk import Found
from woodpecker.log.journal.block_index import BlockIndex, RecordAddress
from woodpecker.log.journal.copies import Copies
from woodpecker.log.rules.ids import NO_BLOCK, NO_ENTRY
from woodpecker.log.rules.segment_copy import CopyState, Tip, new_floor, on_end, on_lac


class Rebuild:
    """Takes the records of all files, oldest file first. ``incarnations``: of the disk, oldest first."""

    def __init__(self, incarnations: Sequence[str]) -> None:
        self._incarnations = incarnations
        self._floors: dict[str, int] = {}
        self._names: dict[str, str] = {}
        self._drafts: dict[str, dict[int, _Draft]] = {}

    def take(self, file: int, found: Found) -> None:
        """Process the next record. Raises: Corrupt: it names an incarnation unknown to the disk."""
        header = found.header
        match header.kind:
            case Kind.CHECKPOINT:
                return
            case Kind.NAME:
                if found.is_sound:
                    self._names[header.log_id] = bytes(found.payload).decode(errors="replace")
            case Kind.FLOOR:
                self._raise_floor(header.log_id, header.segment_id)
            case _:
                if header.segment_id >= self._floors.get(header.log_id, 0):
                    self._draft(header).take(file, found)

    def finish(self, now_ms: float) -> tuple[Copies, list[str]]:
        """Return all copies, and a description of each loss."""
        copies, lost = Copies(), []
        for log_id, floor in self._floors.items():
            copies.log(log_id).floor = floor
        for log_id, drafts in self._drafts.items():
            log = copies.log(log_id)
            log.name = self._names.get(log_id, "")
            for segment_id, draft in drafts.items():
                why = draft.finish()
                copy = copies.add(log_id, segment_id, draft.state, now_ms)
                copies.adopt(copy, draft.index)
                if why:
                    lost.append(f"{copy.name}: {why}")
        return copies, lost

    def _raise_floor(self, log_id: str, floor: int) -> None:
        floor = self._floors[log_id] = new_floor(self._floors.get(log_id, 0), floor)
        drafts = self._drafts.get(log_id, {})
        for segment_id in [number for number in drafts if number < floor]:
            del drafts[segment_id]

    def _draft(self, header: RecordHeader) -> _Draft:
        drafts = self._drafts.setdefault(header.log_id, {})
        draft = drafts.get(header.segment_id)
        if draft is None:
            if header.era >= len(self._incarnations):
                raise Corrupt(
                    "the disk's identity is older than its journal: one of them was restored from a copy; remove the "
                    "whole directory to start as a new node",
                    where="identity",
                )
            state = CopyState(incarnation=self._incarnations[header.era], epoch=header.epoch)
            draft = drafts[header.segment_id] = _Draft(state)
        return draft


class _Draft:
    """One copy as far as it was read."""

    __slots__ = ("_ahead", "_highest", "_lac_seq", "_tip", "_why", "index", "state")

    def __init__(self, state: CopyState) -> None:
        self.state = state
        self.index = BlockIndex()
        self._tip: Tip | None = None  # of the last block in the index
        self._ahead: dict[int, tuple[BlockHeader, RecordAddress]] = {}  # blocks after a hole
        self._highest = NO_BLOCK  # the highest block that any record mentions
        self._lac_seq = NO_ENTRY
        self._why = ""  # what was lost

    def take(self, file: int, found: Found) -> None:
        """Apply a record about this copy."""
        header = found.header
        if header.epoch != self.state.epoch:
            self._why = f"records of epochs {self.state.epoch} and {header.epoch}"
        elif header.kind in BLOCK_KINDS:
            self._highest = max(self._highest, header.block)
            if found.block is not None:
                self._take_block(found.block, (file, found.offset))
        elif header.kind is Kind.END:
            self.state = on_end(self.state, header.block)
        elif not found.is_sound:
            self._highest = max(self._highest, header.block)
            self._why = f"its {header.kind.name.lower()} record is damaged"
        elif header.kind is Kind.FENCE:
            self._take_fence(found)
        else:
            self._highest = max(self._highest, header.block)
            self._take_copy(found)

    def finish(self) -> str:
        """Keep the copy's complete prefix, after all records were read.

        Return what was lost, or "".
        """
        tip, last = self._tip, len(self.index) - 1
        if tip is not None:
            lac = self.index.confirmed(self._lac_seq, tip.end_seq)
            self.state = on_lac(self.state, lac)
        if last < self._highest and not self._why:
            self._why = f"block {last + 1} is lost; block {self._highest} was here"
        self.state = replace(
            self.state,
            queued=tip,
            synced=last,
            is_unsure=self.state.is_unsure or bool(self._why),
        )
        return self._why

    def _take_block(self, block: BlockHeader, address: RecordAddress) -> None:
        self._lac_seq = max(self._lac_seq, block.lac)
        if block.number < len(self.index):
            self.index.move(block.number, address)
            return
        self._ahead[block.number] = block, address
        while (following := self._ahead.pop(len(self.index), None)) is not None:
            self._add(*following)

    def _add(self, block: BlockHeader, address: RecordAddress) -> None:
        if self._tip is not None and block.prev_digest != self._tip.digest:
            self._why = f"block {block.number} does not follow the one before"
            return
        self.index.append(block, address)
        self._tip = Tip(number=block.number, end_seq=block.end_seq, digest=block.digest)

    def _take_fence(self, found: Found) -> None:
        if self.state.fence is None:
            mark = decode_fence(found.payload, where="journal")
            self.state = replace(self.state, fence=mark, is_fence_synced=True)

    def _take_copy(self, found: Found) -> None:
        said = decode_copy(
            found.payload,
            incarnation=self.state.incarnation,
            epoch=self.state.epoch,
            where="journal",
        )
        if self.state.fence is None and said.fence is not None:
            self.state = replace(self.state, fence=said.fence, is_fence_synced=True)
        if said.end is not None:
            self.state = on_end(self.state, said.end)
        if said.is_unsure:
            self.state = replace(self.state, is_unsure=True)
        self.state = on_lac(self.state, said.lac)
