"""Splits a leader's log, and cleans up after an attempt that failed. See ``core/splits/layout.py``."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import TaskStopped, result_of
from woodpecker.base.runtime.waves import together
from woodpecker.errors import Conflict, InvalidRequest, NotWritten, Unavailable, WoodpeckerError
from woodpecker.log.continuation import create_continuation, is_unused_continuation
from woodpecker.log.environment import Environment
from woodpecker.log.upkeep.deletion import delete_log
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.streaming.codec.origins import ORIGIN, encode_origin
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.cluster.owner import SplitState
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits import layout as splits
from woodpecker.streaming.core.splits.cutting import cutting_child, split_refusal
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split
from woodpecker.streaming.core.splits.needs import needs_of
from woodpecker.streaming.core.splits.slots import SLOTS, Cession
from woodpecker.streaming.metadata.layout import change_layout, load_layout
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.leader import NodeContext, PchannelLeader
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.node.sequencer import moved
from woodpecker.streaming.node.upkeep.checkpoints import in_steps, put_first_checkpoint
from woodpecker.streaming.node.upkeep.forks import put_fork
from woodpecker.streaming.node.upkeep.retention import layout_of
from woodpecker.streaming.node.upkeep.scheduler import Upkeep
from woodpecker.streaming.requests.splits import Portion

PREPARE_TIMEOUT_S = 60.0
PAUSE_TIMEOUT_S = 10.0
# The pause may last a second longer for this many slices, which are a megabyte of checkpoints.
SLICES_A_SECOND = 5_000
ROLL_POLL_MS = 100.0
# Sealing is repeated before the pause while more than this has been written in the meantime.
SHORT_SEAL_BYTES = 8 << 20
MOST_EARLY_SEALS = 3

_log = logging.getLogger("woodpecker.streaming")


class Splitting:
    """One attempt to split a log, which starts at once and runs in a task of its own.

    The leader keeps serving if the preparation fails. Once it has paused it never resumes [C204],
    and the coordinator begins the next term when it sees the state ``OVER``.

    Args:
        on_change: is called when ``state`` has changed.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        upkeep: Upkeep,
        portions: Sequence[Portion],
        on_change: Callable[[], None],
    ) -> None:
        _check_portions(portions)
        self.state = SplitState.PREPARING
        self._leader = leader
        self._upkeep = upkeep
        self._portions = portions
        self._on_change = on_change
        self._records = leader.context.records
        self._env = leader.context.client.environment
        self._token = leader.runtime.token()
        self._splits: list[Split] = []
        self._scope = Scope(leader.runtime)
        self._task = self._scope.background(self._run(), f"split of {leader.name}")

    async def wait(self) -> None:
        """Wait until the split is decided. Raises: Refused: it has failed, or may have."""
        try:
            refusal = await result_of(self._task)
        except TaskStopped:
            refusal = moved("its leader has stopped")
        if refusal is not None:
            raise Refused(refusal)

    async def stop(self) -> None:
        """Give up. The next leader finds out whether the split was decided [C205]."""
        await self._scope.close()

    async def _run(self) -> Refusal | None:
        try:
            await self._split()
        except Refused as error:
            refusal = error.refusal
        except WoodpeckerError as error:
            refusal = refusal_from(error)
        except TimeoutError:
            refusal = Refusal(kind=ErrorCode.UNKNOWN, message="the store took too long to answer")
        else:
            return None
        finally:
            self._enter(SplitState.OVER if self.state is SplitState.PAUSED else SplitState.NONE)
        _log.warning("%s: its split did not finish: %s", self._leader.name, refusal.message)
        return refusal

    def _enter(self, state: SplitState) -> None:
        self.state = state
        self._on_change()

    async def _split(self) -> None:
        await self._check()
        cessions = await self._store_attempt()
        try:
            async with asyncio.timeout(PREPARE_TIMEOUT_S):
                await self._seal_early()
                # Nobody chooses the moment of an automatic split, so a backup may have begun.
                await self._check_backups()
        except WoodpeckerError, Refused, TimeoutError:
            with suppress(WoodpeckerError):
                await change_layout(self._records, partial(splits.cancelled, token=self._token))
            raise
        slices = self._leader.sequencer.fold.archives.count_slices()
        async with asyncio.timeout(PAUSE_TIMEOUT_S + slices // SLICES_A_SECOND):
            await self._pause()
            await _finish_all(
                self._close_log(),
                # The children read its offset index, and the next leader has nothing to replay.
                self._upkeep.write_checkpoint(),
                *map(self._create_child, cessions, self._portions, strict=False),
            )
            await self._decide()

    # --- while the leader still serves ---

    async def _check(self) -> None:
        leader = self._leader
        await leader.context.stamps.check()
        await leader.subscriptions.finish_migration()
        if (refusal := split_refusal(leader.sequencer.fold)) is not None:
            raise Refused(refusal)
        await self._check_backups()

    async def _check_backups(self) -> None:
        if await self._leader.log.is_held():
            text = "a backup is copying the log; try again when it has finished"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text))

    async def _store_attempt(self) -> list[Cession]:
        """Reserve the children's names where every later leader looks [C201]."""
        name = self._leader.name
        begun = partial(splits.begun, parent=name, token=self._token, count=len(self._portions))
        attempt = splits.attempt_of(await change_layout(self._records, begun), name)
        if attempt is None or attempt.token != self._token:
            await self._leader.prove()
            raise InvalidRequest(f"a store can have at most {splits.MOST_SPLITS} splits")
        below = max(self._leader.sequencer.fold.vchannels, default=0) + 1
        return [
            Cession(parent=name, child=child, below=below, slots=tuple(sorted(portion.slots)))
            for child, portion in zip(attempt.children, self._portions, strict=True)
        ]

    async def _seal_early(self) -> None:
        """Move what is on buffer disks to the store, so that little is left for the pause."""
        leader = self._leader
        for count in range(MOST_EARLY_SEALS):
            before = await layout_of(leader)
            if before.safe >= before.tail or (count and before.open_bytes <= SHORT_SEAL_BYTES):
                return
            leader.writer.roll()
            while (await layout_of(leader)).open_from < before.tail:
                await leader.runtime.sleep_ms(ROLL_POLL_MS)
            await self._seal()

    async def _seal(self) -> None:
        log = self._leader.log
        # A trimmed segment is never sealed, and holds up the later ones until it is dropped.
        await drop_trimmed(self._env, log.name, log_id=log.log_id)
        await seal_log(self._env, log.name, log_id=log.log_id)

    # --- during the pause ---

    async def _pause(self) -> None:
        self._leader.stop_admitting("the log is being split")
        self._enter(SplitState.PAUSED)
        await self._upkeep.stop()
        await self._leader.record_close()

    async def _close_log(self) -> None:
        """Make sure that no lost disk can take away an entry that the children rely on [C202]."""
        leader = self._leader
        end = leader.sequencer.fold.next_seq
        await leader.writer.close()
        stored = await layout_of(leader)
        if stored.safe < end:
            await self._seal()
            stored = await layout_of(leader)
        if stored.open_from != end or stored.safe < end:
            raise Unavailable("the last segment of the log could not be closed and sealed")

    async def _create_child(self, cession: Cession, portion: Portion) -> None:
        """Create a log that can be opened like any other, once it has a pchannel record [C203]."""
        leader = self._leader
        fold = await in_steps(leader.runtime, cutting_child(leader.sequencer.fold, cession))
        parent = await self._env.catalog.read(leader.log.name, log_id=leader.log.log_id)
        name = splits.log_of(cession.child)
        log = await create_continuation(self._env, name, parent, fold.next_seq)
        split = Split(
            cession=cession,
            seq=fold.next_seq,
            low=needs_of(fold, fold.next_seq).low,
            tick=fold.last_tick,
            term=fold.term,
            log_id=log.log_id,
            node=portion.node,
        )
        forks = (put_fork(log, fork) for fork in leader.history.forks)
        checkpoint = put_first_checkpoint(self._records, log, leader.runtime, fold, self._token)
        await _finish_all(checkpoint, log.objects.put(ORIGIN, encode_origin(split)), *forks)
        self._splits.append(split)

    async def _decide(self) -> None:
        leader = self._leader
        # A child may serve before this log is fenced, so a proof of ownership must fail from now on.
        leader.sequencer.end(NotWritten("the log is being split"))
        leader.leave(leader.term)
        made = sorted(self._splits, key=lambda split: split.cession.child)
        layout = await change_layout(
            self._records, partial(splits.decided, token=self._token, splits=made)
        )
        leader.context.layouts.note(layout)
        leader.layout = layout
        if made[0] not in layout.splits:
            raise Conflict("another leader has cancelled the split")
        children = ", ".join(split.cession.child for split in made)
        _log.info("%s has given partitions to %s at seq %d", leader.name, children, made[0].seq)


def _check_portions(portions: Sequence[Portion]) -> None:
    slots = [slot for portion in portions for slot in portion.slots]
    are_distinct = len(set(slots).intersection(range(SLOTS))) == len(slots)
    if not (portions and are_distinct and all(portion.slots for portion in portions)):
        raise InvalidRequest(f"each portion of a split needs its own slots, from 0 to {SLOTS - 1}")


async def _finish_all(*steps: Awaitable[object]) -> None:
    """Run steps concurrently, and raise the first error only when none is running any more."""
    await together(lambda step: step, steps)


# --- for the next leader ---


async def settled_layout(records: StreamRecords, pchannel: str) -> LayoutRecord:
    """Return a layout to which no earlier leader of a fenced log can add a split [C205].

    Raises: Unavailable, OutcomeUnknown.
    """
    layout = await load_layout(records)
    attempt = splits.attempt_of(layout, pchannel)
    if attempt is None:
        return layout
    return await change_layout(records, partial(splits.cancelled, token=attempt.token))


async def delete_cancelled_children(leader: PchannelLeader) -> None:
    """Delete what the failed attempts to split this log have left behind [C206]."""
    attempts = [attempt for attempt in leader.layout.cancelled if attempt.parent == leader.name]
    for name in (splits.log_of(child) for attempt in attempts for child in attempt.children):
        try:
            await _delete_unused(leader.context, name)
        except WoodpeckerError as error:
            _log.warning("the unused log %s is left for the next leader to delete: %s", name, error)


async def _delete_unused(context: NodeContext, name: str) -> None:
    env = context.client.environment
    manifest = (await env.catalog.load(name)).manifest
    # The attempt may have failed because a user's log has this name.
    if manifest is None or not is_unused_continuation(manifest):
        return
    await delete_unused_log(env, context.records, name, manifest.log_id)


async def delete_unused_log(
    env: Environment, records: StreamRecords, name: str, log_id: str
) -> None:
    """Delete a log that was prepared for a pchannel, but never became one. Raises: as ``delete_log``."""
    # Old metadata would show a log as unused that has since become a pchannel [C456].
    await stamps_of(env).check()
    key = CHECKPOINTS.key(log_id)
    if (version := (await records.load(key)).version) is not None:
        await records.remove(key, expect=version)
    await delete_log(env, name, force=True, log_id=log_id)
