"""Asks all LogStore nodes what they hold, because an old manifest does not name the right ones."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import replace

import msgspec

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Corrupt, Unavailable, WoodpeckerError
from woodpecker.log.formats.header import BlockHeader
from woodpecker.log.formats.messages import ListSegments, Status
from woodpecker.log.rules.ids import NO_BLOCK, ZERO_DIGEST, Kind, State
from woodpecker.log.rules.manifest import End, Ensemble, Member, Segment
from woodpecker.log.rules.recovery_holds import HARMLESS
from woodpecker.log.segments.base import SegmentRef, Survey
from woodpecker.log.segments.quorum.copies import ASK_MS, Copies
from woodpecker.log.segments.quorum.links import Links

QUICK_S = 1.0
PAGE_COPIES = 1000


class _Copy(msgspec.Struct, frozen=True):
    """One row of the response to ``ListSegments``."""

    log: str
    log_id: str
    segment_id: int
    epoch: int
    incarnation: str
    synced: int
    end: int | None


class Census:
    """One round of questions to all nodes about one log or, without ``log_id``, about all logs."""

    def __init__(self, links: Links, log_id: str = "", first: int = 0) -> None:
        self._links = links
        self._log_id = log_id
        self._first = first
        self._copies: list[tuple[str, _Copy]] = []
        self._silent: set[str] = set()
        self._floor = 0
        self._ended = asyncio.Semaphore(0)

    async def take(self, *, is_thorough: bool = True) -> Survey:
        """Ask the nodes. Unless ``is_thorough``, wait only briefly, and not for the last one."""
        members = await self._links.nodes.members()
        self._silent = {member.node for member in members}
        async with Scope(self._links.runtime) as scope:
            tasks = [
                scope.background(self._ask(member), f"survey {member.node}") for member in members
            ]
            for task in tasks:
                task.add_done_callback(lambda _: self._ended.release())
            with suppress(TimeoutError):
                async with asyncio.timeout(None if is_thorough else QUICK_S):
                    for _ in members:
                        await self._ended.acquire()
                        if not is_thorough and len(self._silent) <= HARMLESS:
                            break
        return Survey(
            where="the journal of a LogStore node",
            last=max((copy.segment_id for _, copy in self._copies), default=None),
            floor=self._floor,
            answered=tuple(member.node for member in members if member.node not in self._silent),
            silent=tuple(sorted(self._silent)),
            is_conclusive=len(self._silent) <= HARMLESS < len(members),
        )

    async def _ask(self, member: Member) -> None:
        with suppress(WoodpeckerError, msgspec.DecodeError):
            async for copy in self._listed(member):
                self._copies.append((member.node, copy))
            self._silent.discard(member.node)

    async def _listed(self, member: Member) -> AsyncIterator[_Copy]:
        log_id, first = self._log_id, self._first
        while True:
            request = ListSegments(log_id, first, PAGE_COPIES, one_log=bool(self._log_id))
            reply = (await self._links.peer(member).ask(request, timeout_ms=ASK_MS)).message
            if not isinstance(reply, Status):
                raise Unavailable(f"node {member.node} does not list its segments")
            self._floor = max(self._floor, reply.floor)
            page = msgspec.json.decode(reply.text, type=list[_Copy])
            for copy in page:
                yield copy
            if len(page) < PAGE_COPIES:
                return
            log_id, first = page[-1].log_id, page[-1].segment_id + 1

    def names(self) -> dict[str, str]:
        """Return the names of the logs that have blocks on a node, by id."""
        return {copy.log_id: copy.log for _, copy in self._copies if copy.synced != NO_BLOCK}

    async def segments(self) -> list[Segment]:
        """Describe the log's segments that have blocks and are not below any node's floor."""
        holders: dict[tuple[int, int], list[tuple[str, _Copy]]] = {}
        for node, copy in sorted(self._copies, key=lambda held: held[0]):
            if copy.segment_id >= self._floor and copy.synced != NO_BLOCK:
                holders.setdefault((copy.segment_id, copy.epoch), []).append((node, copy))
        return [await self._describe(holders[key]) for key in sorted(holders)]

    async def _describe(self, holders: Sequence[tuple[str, _Copy]]) -> Segment:
        members = tuple(Member(node=node, incarnation=copy.incarnation) for node, copy in holders)
        _, any_copy = holders[0]
        segment = Segment(
            id=any_copy.segment_id,
            kind=Kind.QUORUM,
            state=State.OPEN,
            epoch=any_copy.epoch,
            token=ZERO_DIGEST,
            base_seq=0,
            prev_digest=ZERO_DIGEST,
            # The true quorum is unknown. With 1, a recovery needs the vote of every holder [L25].
            ensemble=Ensemble(members=members, acks=1),
        )
        copies = Copies(self._links, SegmentRef(log_id=self._log_id, segment=segment))
        first = await _header(copies, 0)
        segment = replace(segment, base_seq=first.base_seq, prev_digest=first.prev_digest.hex())
        number = next((copy.end for _, copy in holders if copy.end is not None), None)
        if number is None:
            return segment
        last = await _header(copies, number)
        end = End(block=number, seq=last.end_seq, digest=last.digest.hex())
        return replace(segment, state=State.CLOSED, end=end)


async def _header(copies: Copies, number: int) -> BlockHeader:
    for index in range(len(copies.peers)):
        with suppress(Unavailable, Corrupt):
            if blocks := await copies.read(index, number, limit=number):
                return blocks[0].header
    raise Unavailable(f"{copies}: no node returns block {number}")
