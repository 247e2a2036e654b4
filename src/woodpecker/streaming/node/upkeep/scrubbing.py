"""Removes all dead bytes of one log for an erasure. ``core/erasure.py`` has the rules."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.objects import pages_of
from woodpecker.log.rules.ids import Kind
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.batch_meta import Limit
from woodpecker.streaming.core.erasure import Stage, must_go
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.archive.archiver import Archiver
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.node.upkeep.freeing import Freeing
from woodpecker.streaming.node.upkeep.retention import layout_of
from woodpecker.streaming.requests.erasure import ScrubLog, ScrubState

# Each look costs requests, so a scrub that is held up looks ever more rarely.
FIRST_LOOK_MS, LOOK_GROWTH, LAST_LOOK_MS = 1_000.0, 1.25, 30_000.0
# The open segment and the one that is prepared may both have reused a spare file.
REUSED_FILES = 2


class Scrubbing:
    """Urges a leader's usual work on, stage by stage, and checks what it has achieved.

    It stores nothing. A new leader begins with the first stage, and finds less to do.
    """

    def __init__(self, leader: PchannelLeader, archiver: Archiver, freeing: Freeing) -> None:
        self._leader = leader
        self._fold = leader.sequencer.fold
        self._space = LogSpace(leader.writer)
        self._archiver = archiver
        self._freeing = freeing
        self._token = ""
        self._wanted = self._reached = int(Stage.LOOK)
        self._wake = asyncio.Event()
        self._obstacle = ""
        # The fold's count of deletions when this pass first asked, and when the last whole one did.
        self._asked_at = self._clean_at = -1
        self._end = 0  # the log must be gone below this seq
        self._moved_bytes = self._unmoved_bytes = 0

    def answer(self, request: ScrubLog) -> ScrubState:
        """Go on to a stage, and say whether it is finished. Raises: InvalidRequest."""
        if not (request.token and request.stage in Stage):
            raise InvalidRequest(f"a scrub needs a token, and a stage up to {max(Stage)}")
        fold = self._fold
        if request.token != self._token:
            self._token, self._moved_bytes = request.token, 0
            self._wanted = self._reached = Stage.LOOK
            # A leader that joins later has missed the others' stages for its newest deletions.
            self._asked_at = fold.vchannels.deletions if request.stage == Stage.LOOK else -1
        if request.stage == Stage.LOOK:
            may_have_remains = bool(fold.deleted or fold.parent or fold.ceded)
            return ScrubState(
                is_needed=may_have_remains and self._clean_at != fold.vchannels.deletions
            )
        if request.stage <= self._reached:
            return ScrubState(moved_bytes=self._moved_bytes)
        self._wanted, self._clean_at = max(self._wanted, request.stage), -1
        self._wake.set()
        return ScrubState(
            obstacle=f"log {self._leader.name} {self._obstacle or 'is being scrubbed'}"
        )

    async def run(self) -> None:
        """Carry out the stages that are asked for, until cancelled."""
        stages = self._copy, self._move, self._free
        while True:
            await self._wake.wait()
            self._wake.clear()
            while self._reached < self._wanted:
                token = self._token
                await stages[self._reached]()
                if token == self._token:
                    self._reached += 1
                    self._clean_at = self._asked_at if self._reached == Stage.FREE else -1

    # --- the stages ---

    async def _copy(self) -> None:
        self._end = self._fold.next_seq
        await self._until(partial(self._is_closed_below, self._end))
        # Work that has read a channel before its deletion may still write it to a new object.
        self._obstacle = "waits for a merge or a compaction to end"
        await self._archiver.wait_for_rewrites()
        await self._until(partial(self._is_copied, self._archiver.copy_all()))
        await self._until(partial(self._is_reported, self._fold.next_seq))

    async def _move(self) -> None:
        if self._is_split:
            await self._until(self._learn_of_dead_slices)
        self._leader.archive.scrub_tick = self._fold.last_tick
        self._moved_bytes = self._unmoved_bytes = self._bytes_to_move()
        if self._moved_bytes:
            self._archiver.rewrite_now()
        await self._until(self._is_moved)
        await self._until(partial(self._is_reported, self._fold.next_seq))

    async def _free(self) -> None:
        unused: set[str] = set()

        async def find_unused() -> None:
            unused.update(await self._unused_objects())

        await self._until(find_unused)
        self._freeing.sweep_soon()
        await self._until(self._is_trimmed)
        await self._until(partial(self._are_deleted, unused))
        await self._until(self._are_checkpoints_new)
        await self._until(partial(self._space.scrub, self._end))
        # A reused file keeps its old blocks behind the new ones until it is closed [L31].
        for _ in range(REUSED_FILES if self._space.kind is Kind.FILE else 0):
            await self._until(self._write_empty_record)
            await self._until(partial(self._is_safe_below, self._fold.next_seq))

    async def _until(self, check: Callable[[], Awaitable[str | None]]) -> None:
        """Repeat a check until it names no obstacle. Raises: only once the leader has ended."""
        pause_ms = FIRST_LOOK_MS
        while True:
            try:
                self._obstacle = await check() or ""
            except (WoodpeckerError, Refused) as error:
                if self._leader.refusal is not None:
                    raise
                self._obstacle = f"waits: {error}"
            if not self._obstacle:
                return
            await self._leader.runtime.sleep_ms(pause_ms)
            pause_ms = min(pause_ms * LOOK_GROWTH, LAST_LOOK_MS)

    # --- the checks, each of which returns its obstacle ---

    @property
    def _is_split(self) -> bool:
        return bool(self._fold.parent or self._fold.ceded)

    async def _is_closed_below(self, seq: int) -> str:
        await self._leader.settled()
        if (await layout_of(self._leader)).open_from >= seq:
            return ""
        self._leader.writer.roll()
        return "has not closed its segment yet: if this lasts, see its member's log output"

    async def _is_safe_below(self, seq: int) -> str:
        if obstacle := await self._is_closed_below(seq):
            return obstacle
        if (await layout_of(self._leader)).safe >= seq:
            return ""
        return "has unsealed segments: if this lasts, see its member's log output"

    async def _is_copied(self, seq: int) -> str:
        fold = self._fold
        is_passed = min(self._archiver.copied_seq, fold.low, archive.needed_from(fold)) >= seq
        if is_passed and not self._leader.linked_files.has_open_below(self._end):
            return ""
        if fold.low < seq or any(isinstance(key, int) for key in fold.open_txns):
            return "has an open transaction: wait for its timeout, or abort it"
        return "is not archived yet: if this lasts, see its member's log output"

    async def _is_reported(self, seq: int) -> str:
        if not self._is_split or self._freeing.has_reported(seq):
            return ""
        self._freeing.urge(self._end)
        return "has not told the other logs of its split what it needs: see its member's log output"

    async def _learn_of_dead_slices(self) -> None:
        await self._freeing.family.update_shared_bytes(needs_all=True)

    def _bytes_to_move(self) -> int:
        tick, objects = self._leader.archive.scrub_tick, self._fold.archive_objects.values()
        return sum(stored.live_bytes for stored in objects if must_go(stored, tick))

    async def _is_moved(self) -> str:
        before, self._unmoved_bytes = self._unmoved_bytes, self._bytes_to_move()
        if not self._unmoved_bytes:
            return ""
        if self._unmoved_bytes < before:
            self._archiver.rewrite_now()
        if self._leader.archive.damaged.count():
            return "has a damaged slice: run `woodpecker channel verify`"
        return f"must still move {self._unmoved_bytes:,} bytes of other channels to new objects"

    async def _listed(self, prefix: str) -> set[str]:
        pages = pages_of(self._leader.log.objects, prefix)
        return {found.name async for page in pages for found in page}

    async def _unused_objects(self) -> set[str]:
        """Return the stored objects that no log names or may come to name."""
        listed, family, unused = await self._listed(archive.PREFIX), self._freeing.family, set()
        if self._is_split:
            await family.read(needs_all=True)
        for name in listed:
            if (parsed := archive.parse_name(name)) is None:
                continue
            tick, token = parsed
            is_own = token in self._fold.archive_objects or token in self._leader.archive.pending
            if not (is_own or family.is_needed(token, tick)):
                unused.add(name)
        return unused

    async def _urged(self, obstacle: str) -> str:
        await self._space.check_not_held()
        self._freeing.urge(self._end)
        return obstacle

    async def _is_trimmed(self) -> str:
        # A segment stays whole until the trim point has reached its end.
        end = await self._space.segment_end(self._end - 1)
        if end is not None and end <= (await layout_of(self._leader)).trim_point:
            return ""
        return await self._urged(
            "is not trimmed yet: look for its cursors, and for unsealed segments"
        )

    async def _are_deleted(self, names: set[str]) -> str:
        if names:
            names.intersection_update(await self._listed(archive.PREFIX))
        if not names:
            return ""
        return await self._urged(f"must still delete {len(names):,} objects of its archive")

    async def _are_checkpoints_new(self) -> str:
        """Older checkpoints have the names of deleted channels, and the state of their queues."""
        leader = self._leader
        stored = await leader.context.records.load(CHECKPOINTS.key(leader.log.log_id))
        await checkpoints.sweep_checkpoints(leader.log, stored.record or CheckpointsRecord())
        seqs = map(checkpoints.seq_of, await self._listed(checkpoints.PREFIX))
        if not any(0 <= seq < self._end for seq in seqs):
            return ""
        return await self._urged("still has an old checkpoint")

    async def _write_empty_record(self) -> None:
        self._leader.sequencer.write_entry(Limit())
