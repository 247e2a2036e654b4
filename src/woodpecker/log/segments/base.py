"""The port for storing open and closed segments. Each kind of segment has its own adapter.

A segment goes through these steps:

1. ``prepare`` makes it ready, and a CAS of the manifest opens it.
2. Its ``SegmentWriter`` appends blocks.
3. The writer calls ``finish``. Otherwise ``recover`` fences the segment, finds its end E and makes
   everything up to E durable.
4. A CAS closes it.
5. Sealing reads it through ``source``.
6. ``drop`` deletes it once the manifest allows that.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from enum import Enum
from pathlib import Path
from typing import Protocol, runtime_checkable

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.pace import Pace
from woodpecker.log.formats.block import Block, BlockHeader, PackedBlock
from woodpecker.log.rules.ids import ZERO_DIGEST, Kind, State
from woodpecker.log.rules.manifest import End, Manifest, Member, Segment, SegmentLocation
from woodpecker.log.rules.register import BlockFacts
from woodpecker.log.storage.base import ObjectStore

TAKEN_OVER = (
    "another writer took the log over; stop, or open a new writer, with standby=True to leave that "
    "one in place"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentRef:
    """A segment together with the identity of its log."""

    log_id: str
    segment: Segment
    name: str = ""  # the log's name, by which quorum nodes find its manifest


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovered:
    """The final contents of a fenced segment: its end E and the data for the closing CAS.

    ``end`` is None if no block was found. ``facts`` holds the register updates of its blocks in
    order, omitting blocks that have none.
    """

    end: End | None
    bytes: int
    first_timestamp_us: int
    last_timestamp_us: int
    facts: Sequence[BlockFacts]


ReadManifest = Callable[[], Awaitable[Manifest]]
"""Reads the log's manifest linearizably, including a tombstone. Raises: Unavailable."""


class SegmentWriter(Protocol):
    """Appends blocks to one open segment. It has one owner and runs on the event loop's thread."""

    cut_bytes: int  # target size of a block
    # A partial block is sent only while fewer blocks than this are in flight.
    partial_slots: int
    # Whether the writer can become unable to confirm blocks while recovery can still close the
    # segment.
    can_be_stranded: bool
    # The driver sets this callback, which is called when ``wants_roll`` becomes true.
    on_roll: Callable[[], None] | None

    @property
    def slots(self) -> int:
        """How many blocks may be in flight now. 0 means that the segment must be rolled."""

    @property
    def wants_roll(self) -> bool:
        """Whether the segment should be closed soon and the next one opened elsewhere.

        Before ``begin``, it tells whether the segment should be prepared again.
        """

    def begin(self, segment: Segment) -> None:
        """Start the segment after the CAS has opened it. Its base_seq and prev_digest are final."""

    def allocate(self, size_bytes: int) -> memoryview | None:
        """Return a buffer for the next block, or None to let the packer allocate one."""

    def reserve(self, size_bytes: int, *, leave_headroom: bool = False) -> None:
        """Reserve space for ``size_bytes`` more before seqs are assigned. This must be cheap.

        With ``leave_headroom``, a local disk counts as full while other writes still fit on it.

        Raises:
            NotWritten: the disk is full. The writer can continue once there is space.
        """

    def submit(self, block: PackedBlock) -> asyncio.Future[None]:
        """Start writing the next block. Blocks must be submitted in order of their numbers.

        Futures complete in block order, once the block is durable, the fence has been checked
        afterwards, and readers may see the block. After a failure, all later futures fail too and
        nothing more is sent. The errors are:
            Fenced(outcome=): another writer has taken over the segment.
            OutcomeUnknown: the store failed permanently, or ``append_timeout_ms`` passed.
        """

    def restart_timeout(self) -> None:
        """Give the blocks in flight their whole ``append_timeout_ms`` again."""

    async def finish(self, end: End) -> None:
        """End the segment at E = ``end``. All submitted blocks must have been acknowledged.

        On return nobody can append to the segment, so the closing CAS may record E.

        Raises: Fenced, OutcomeUnknown, Unavailable: the segment must be closed with ``recover``.
        """

    async def abandon(self) -> None:
        """Release resources without closing the segment. Waits for writes in progress."""


@runtime_checkable
class ProvesUnfenced(Protocol):
    """A ``SegmentWriter`` that can check for a fence faster than the manifest can be read."""

    async def is_unfenced(self) -> bool:
        """Return True only if neither a recovery nor this writer had ended the segment at the call.

        False proves nothing. Raises: nothing.
        """


class BlockSource(Protocol):
    """Reads one segment in the state that a manifest showed: OPEN, CLOSED at E, or SEALED."""

    def blocks(self, seq: int) -> AsyncIterator[Block]:
        """Yield verified, consecutive blocks from the one that holds ``seq`` to the visible end.

        A bounded number of bytes is prefetched in the background until the iterator is closed.
        Blocks without entries are included, also those at ``seq`` that precede the block holding
        it, so the segment's base_seq starts at block 0. Nothing is yielded if ``seq`` is not
        visible yet. A call at the seq where the last iteration ended continues after the blocks
        already yielded.

        Raises:
            NotFound: the blocks were sealed, trimmed or deleted; read the manifest again.
            Corrupt: the bytes fail their checks. Unavailable: the store is unreachable.
        """

    async def visible_end(self) -> int:
        """Return the seq after the last entry that readers may see now. Raises: as ``blocks``."""

    async def wait_visible(self, seq: int, timeout_ms: int) -> None:
        """Wait until ``visible_end()`` may have passed ``seq``, or for ``timeout_ms``.

        Returning is only a hint. The source wakes at once if it can be notified (same process,
        inotify), and otherwise polls at growing intervals.
        """

    async def seq_at(self, timestamp_us: int) -> int:
        """Return the first visible seq at or after ``timestamp_us``, or else ``visible_end()``."""

    async def check_rest(self) -> None:
        """Check the data around the visible blocks of an OPEN or CLOSED segment, for ``verify``.

        Alignment padding must be zero, and a CLOSED segment must still have the fence that stops a
        paused writer.

        Raises: Corrupt(where=); otherwise as ``blocks``.
        """

    async def close(self) -> None:
        """Release the files and end all iterators."""


@runtime_checkable
class LaggingSource(Protocol):
    """A ``BlockSource`` whose entries can be acknowledged before they are visible."""

    async def stored_end(self) -> int:
        """Return a seq above all entries of the OPEN segment that were acknowledged before the call.

        While the writer works, repeated calls make ``visible_end`` reach that seq.

        Raises: NotFound, as ``blocks`` does. Unavailable: too little of the store responds.
        """

    async def acknowledged_end(self) -> int:
        """Make all entries visible that were acknowledged before the call, and return their end.

        Raises: as ``stored_end``, also if that cannot be done without a recovery.
        """


class Next(Enum):
    """What follows the blocks that a reader has seen."""

    NOTHING = "nothing"
    BLOCK = "block"
    END_MARK = "end mark"


@runtime_checkable
class PolledSource(Protocol):
    """A ``BlockSource`` whose polls cost money, so that its reader chooses when to send them."""

    @property
    def must_be_polled(self) -> bool:
        """Whether nothing can wake the reader when a block arrives."""

    async def poll(self) -> Next:
        """Find out with one request what follows the last block seen. Raises: Unavailable."""


@runtime_checkable
class ScansFile(Protocol):
    """A source whose segment is one file, which can therefore be sealed in place."""

    async def scan_file(self, take: Callable[[Block, memoryview], None], pace: Pace) -> None:
        """Read a CLOSED segment from the disk, and verify its blocks and their padding.

        ``take`` gets each block and its bytes with the padding. It runs in a thread, and must not
        keep them. Raises: NotFound, Corrupt, Unavailable.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """What a buffer directory or the LogStore nodes know of a log.

    Attributes:
        last: the highest of the segments asked for that was certainly opened, if any.
        floor: all segments below it were sealed or removed.
        answered, silent: the nodes that did and did not respond.
        is_conclusive: no acknowledged block can have been overlooked.
    """

    where: str
    last: int | None
    floor: int = 0
    answered: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()
    is_conclusive: bool = True


@runtime_checkable
class KeepsSegments(Protocol):
    """A ``SegmentStore`` outside the bucket, which can be searched without a manifest [L37]."""

    async def survey(self, log_id: str, first: int, *, is_thorough: bool) -> Survey:
        """Look for segments from id ``first`` on. Raises: Unavailable."""

    async def discover(self, log_id: str, first: int) -> tuple[Survey, Sequence[Segment]]:
        """Also describe those that have blocks, well enough to recover and read them."""

    async def log_names(self) -> dict[str, str]:
        """Return the store's logs that have data here, by id. An unknown name is empty."""


@runtime_checkable
class ConfirmsBlocks(Protocol):
    """A ``SegmentStore`` in which only the writer's word makes stored blocks visible."""

    async def confirm_stored(self, ref: SegmentRef) -> bool:
        """Make the durable blocks of an OPEN segment visible in place of its silent writer [L56].

        Returns False if the call should be repeated later. Raises: nothing.
        """


def begun_by(first: BlockHeader, kind: Kind, token: str = ZERO_DIGEST) -> Segment:
    """Describe the OPEN segment that has this first block."""
    return Segment(
        id=first.segment_id,
        kind=kind,
        state=State.OPEN,
        epoch=first.epoch,
        token=token,
        base_seq=first.base_seq,
        prev_digest=first.prev_digest.hex(),
    )


class SegmentStore(Protocol):
    """Stores segments of one kind in one location, such as a bucket prefix or buffer directory."""

    kind: Kind
    # Whether the holder of the blocks cleans up by itself what a ``drop`` has missed.
    finds_leftovers: bool

    async def prepare(
        self, log_id: str, segment: Segment, *, read_manifest: ReadManifest, timeout_ms: int
    ) -> tuple[SegmentLocation | None, SegmentWriter]:
        """Durably prepare a segment that the next CAS will open.

        ``segment`` has no location yet. The kinds ``file`` and ``quorum`` return one, which the CAS
        records. The segment's base_seq and prev_digest may still change, because its predecessor
        keeps accepting blocks meanwhile (see ``begin``).

        Raises: NotWritten (disk full), Unavailable, InvalidRequest.
        """

    async def recover(self, ref: SegmentRef, *, token: str) -> Recovered:
        """Fence an OPEN segment, find its end E, and make everything up to E durable.

        ``token`` identifies the writer that is taking over. This is idempotent, and several
        processes may run it at once, because only the closing CAS fixes E [L4].

        Raises:
            Unavailable(host or pid): the segment cannot be fenced from here.
            Corrupt: the segment is damaged before its end.
        """

    async def salvage(self, ref: SegmentRef, *, token: str) -> Recovered:
        """Recover a segment that ``recover`` rejects, up to its first missing block.

        Call it only after an operator has accepted the loss of the rest (``woodpecker log
        recover``).

        Raises: Unavailable: the writer may be alive and cannot be fenced from here.
        """

    def source(self, ref: SegmentRef) -> BlockSource:
        """Return a reader for an OPEN or CLOSED segment."""

    async def seal_in_place(
        self, ref: SegmentRef, tail: bytes, at: int, objects: ObjectStore, key: str
    ) -> bool:
        """Turn a CLOSED segment into its sealed object at ``key`` without copying, if possible.

        Args:
            tail: the padded index and footer for the blocks at their present offsets. The caller
                has just verified all blocks.
            at: the byte offset at which the padding of the last block ends.

        Returns: False if the caller must copy the blocks instead, because the object belongs in
        another location or the segment is still in use.

        Raises: NotFound: the segment is gone. Corrupt, Unavailable.
        """

    async def hand_over(self, ref: SegmentRef) -> bool:
        """Notify whoever is closer to the data, such as quorum nodes, that there is work to do.

        The work is to seal a CLOSED segment or to clean up after a deleted log. True means that
        someone was notified, not that the work will be done. False means that nobody is closer than
        the caller, or that nobody could be reached. Raises: nothing.
        """

    async def drop(self, ref: SegmentRef, *, keep_fence: bool) -> None:
        """Delete the blocks of a segment that is SEALED, trimmed, never opened or in a deleted log.

        ``keep_fence`` keeps the end marks that stop a paused writer [L8]. It is False only when the
        log was deleted at least 30 days ago. Idempotent. Raises: Unavailable.
        """

    async def reclaim(self, ref: SegmentRef, path: Path) -> None:
        """Offer the file of a trimmed sealed object to the store for reuse before it is deleted."""

    async def held(self, log_id: str) -> Sequence[tuple[int, str]]:
        """List the log's segments that have files here, as (id, token of the preparing writer).

        This finds what a killed process left behind. The kind ``object`` returns nothing, because
        its blocks are found in the object store. Raises: Unavailable.
        """

    async def close(self) -> None:
        """Release the store's resources."""


@runtime_checkable
class HasJournals(Protocol):
    """A ``SegmentStore`` whose blocks lie in the journals of LogStore nodes."""

    async def scrub(self, members: Sequence[Member], token: str) -> None:
        """Have these nodes rid their files of dead blocks. Raises: Unavailable until all have."""
