"""Sends requests to the replicas of one segment, and verifies the blocks that they return."""

from collections.abc import Sequence

from woodpecker.errors import Corrupt, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.formats.block import Block
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.messages import Blocks, Read, RefusedReply, Request
from woodpecker.log.rpc.base import Answer
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.segment_copy import CopyVerdict, Target
from woodpecker.log.segments.base import SegmentRef
from woodpecker.log.segments.quorum.links import Links, Peer

ASK_MS = 10_000
MAX_READ_BYTES = 4 << 20


class Copies:
    """The replicas of one segment, by index in its ensemble.

    Tasks of one event loop may share it.
    """

    def __init__(self, links: Links, ref: SegmentRef) -> None:
        ensemble = ref.segment.ensemble
        assert ensemble is not None, "a segment of kind quorum has an ensemble"
        self.ref = ref
        self.ensemble = ensemble
        self.peers: tuple[Peer, ...] = tuple(links.peer(member) for member in ensemble.members)
        self.targets = tuple(
            Target(
                log_id=ref.log_id,
                segment_id=ref.segment.id,
                epoch=ref.segment.epoch,
                incarnation=member.incarnation,
            )
            for member in ensemble.members
        )

    def __str__(self) -> str:
        return f"log {self.ref.name or self.ref.log_id} segment {self.ref.segment.id}"

    async def ask(
        self, index: int, request: Request, payload: Buffer = b"", *, timeout_ms: int = ASK_MS
    ) -> Answer:
        """Send a request to one replica and return its response.

        Raises:
            NotFound: the segment is below the node's floor, so reread the manifest.
            Unavailable: the node is unreachable. If ``retryable`` is False, its copy is gone for
                good.
            Corrupt: the replica contradicts the manifest.
            Any other error with which the node refuses the request.
        """
        answer = await self.peers[index].ask(request, payload, timeout_ms=timeout_ms)
        if isinstance(answer.message, RefusedReply):
            raise self._refusal(index, answer.message)
        return answer

    def _refusal(self, index: int, refused: RefusedReply) -> WoodpeckerError:
        text = f"{self}: {self.peers[index]}: {refused.text}"
        match refused.verdict:
            case CopyVerdict.GONE:
                return NotFound(text)
            case CopyVerdict.MISMATCH:
                return Corrupt(text, where=str(self))
            case CopyVerdict.FOREIGN:
                error = Unavailable(text)
                error.retryable = False
                return error
            case _:
                return Unavailable(text)

    async def read(
        self,
        index: int,
        first: int,
        *,
        limit: int | None,
        max_bytes: int = MAX_READ_BYTES,
        facts_only: bool = False,
    ) -> list[Block]:
        """Read verified blocks from number ``first`` on.

        The list is empty if the replica shows none.

        Raises: as ``ask``; Corrupt: they fail their checks.
        """
        request = Read(
            target=self.targets[index],
            first=first,
            limit=limit,
            max_bytes=max_bytes,
            facts_only=facts_only,
        )
        answer = await self.ask(index, request)
        return self.blocks_in(index, answer, first=first, is_dense=not facts_only)

    def blocks_in(
        self, index: int, answer: Answer, *, first: int = NO_BLOCK, is_dense: bool = True
    ) -> list[Block]:
        """The blocks that came with an answer to Read.

        Args:
            first: number that the first one must have; NO_BLOCK: any.
            is_dense: each follows the one before it by number and digest.
        Raises: Corrupt.
        """
        message = answer.message
        where = f"{self} on {self.peers[index]}"
        if not isinstance(message, Blocks) or sum(message.sizes) != len(answer.payload):
            raise Corrupt(f"{where}: an invalid response: {message}", where=where)
        blocks: list[Block] = []
        view, offset = memoryview(answer.payload), 0
        for size in message.sizes:
            blocks.append(Block.parse(view[offset : offset + size], where=where))
            offset += size
        self._check_numbers(blocks, first if is_dense else NO_BLOCK, where, is_dense=is_dense)
        return blocks

    def _check_numbers(
        self, blocks: Sequence[Block], first: int, where: str, *, is_dense: bool
    ) -> None:
        segment, before = self.ref.segment, None
        for block in blocks:
            header = block.header
            fits = (header.log_id, header.segment_id, header.epoch) == (
                self.ref.log_id, segment.id, segment.epoch,
            )  # fmt: skip
            if before is None:
                fits = fits and first in (NO_BLOCK, header.number)
            elif is_dense:
                fits = fits and header.number == before.number + 1
                fits = fits and header.prev_digest == before.digest
            if not fits:
                raise Corrupt(
                    f"{where}: block {header.number} is not the one that belongs here", where=where
                )
            before = header
