"""Compares a replica's snapshots with its channel, lists new ones, and releases what they replace."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import closing
from functools import partial
from typing import Any, NamedTuple, TypeVar

from woodpecker.base.runtime.retry import with_retries
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, Fenced, InvalidRequest, OutOfRange, Unavailable
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.replicas.local_files import SnapshotFile
from woodpecker.log.replicas.snapshot_checks import ADVICE
from woodpecker.log.rules import channel_snapshots
from woodpecker.log.rules.channel_snapshots import NOTHING, Head, Owner, SnapshotPosition
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.client.connection.failures import without_advice
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import REFRESHES_AT_ONCE, Layout
from woodpecker.streaming.client.read.bounds import start_at, stop_at
from woodpecker.streaming.client.replicas.ordered_reader import (
    NOWHERE,
    ReadPoints,
    check_beginning,
    open_partition,
)
from woodpecker.streaming.client.subscriptions.admin import (
    RESET_TRIES,
    SubscriptionAdmin,
    create_everywhere,
)
from woodpecker.streaming.client.trimming import trim
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests import ReadPoint

T = TypeVar("T")

Run = Callable[[Coroutine[Any, Any, Any]], Awaitable[Any]]
"""Runs a call of the log's client on the event loop that this client belongs to."""

# Only its text tells this refusal of ``core/read/start.py`` from that of a restore.
_TRIMMED = "have expired or were trimmed"

_log = logging.getLogger("woodpecker.replica")


class Survey(NamedTuple):
    """A list, its newest valid snapshot, and what is wrong with each one that is newer."""

    kept: Kept
    newest: Head | None
    faults: dict[StoredSnapshot, Corrupt | OutOfRange]


async def run_here(work: Coroutine[Any, Any, T]) -> T:
    """The ``Run`` for a log whose client belongs to the replica's own event loop."""
    return await work


def position_of(position: SnapshotPosition, number: int) -> Position:
    """Return the position at which a snapshot is continued in the partition with this number."""
    origin = PartitionId(position.vcid, number, position.created_tick)
    return Position(position.seq, position.index, position.tick, position.low, position.term).of(
        origin
    )


def snapshot_position(
    at: Position, origin: PartitionId, tombstones: tuple[int, int]
) -> SnapshotPosition:
    """Return what a snapshot stores of a position."""
    fields = at.seq, at.index, at.tick, at.low, at.term
    return SnapshotPosition(*fields, origin.vcid, origin.created_tick, tombstones)


def needless_tombstones(position: SnapshotPosition, point: ReadPoint) -> tuple[int, int]:
    """Return below where a state that begins at a position, after a read point, needs none [C883]."""
    if position != NOTHING:
        return position.tombstones_end
    return max(_pair(point.tombstones_end), _pair(point.clean_end))


def _pair(position: Position | None) -> tuple[int, int]:
    return (0, 0) if position is None else (position.seq, position.index)


class ChannelCheck:
    """Asks the leaders whether they can continue a state."""

    def __init__(self, lanes: Lanes, layout: Layout, read_points: ReadPoints) -> None:
        self.lanes = lanes
        self.layout = layout
        self._read_points = read_points

    async def check(
        self, positions: Sequence[SnapshotPosition], points: Sequence[ReadPoint] = ()
    ) -> None:
        """Raise OutOfRange unless the channel has all that is in a state, or all that follows it.

        Args:
            points: read points that were taken after the state was found, if the caller has any.
        Raises: InvalidRequest, Unavailable, NotFound.
        """
        layout = self.layout
        if len(positions) > len(layout.partitions):
            layout.doubt()
        points = points or await self._read_points()
        if len(positions) > len(points):
            raise OutOfRange(
                f"it has {len(positions)} partitions, and the channel was restored with {len(points)}"
            )

        async def check_one(number: int) -> None:
            info, point = layout.partitions[number], points[number]
            position = positions[number] if number < len(positions) else NOTHING
            if position != NOTHING and position.created_tick != point.created_tick:
                raise OutOfRange(f"it was made of another partition with the name {info.name!r}")
            try:
                await self.try_start(info, position_of(position, number + layout.first_number))
            except InvalidRequest as error:
                if position.vcid in (0, info.vcid):
                    raise
                raise OutOfRange(f"it was made of another copy of {info.name!r}") from error
            removed_end = _pair(point.tombstones_end)
            if position != NOTHING and channel_snapshots.lacks_tombstone(position, removed_end):
                raise OutOfRange(
                    f"compaction has removed tombstones of {info.name!r} that it lacks"
                )

        await in_pool(check_one, range(len(points)), REFRESHES_AT_ONCE)

    async def check_position(self, number: int, position: Position) -> None:
        """Raise InvalidRequest or OutOfRange unless a partition has, or once had, a position."""
        info = self.layout.partitions[number]
        try:
            await self.try_start(info, position)
        except OutOfRange as error:
            if _TRIMMED not in str(error):
                raise OutOfRange(f"channel {info.name!r}: {without_advice(error)}") from error

    async def try_start(self, info: ChannelInfo, position: Position) -> None:
        """Raise what the leader answers if a reader cannot continue at a position."""
        with closing(open_partition(self.lanes, info, position, stop_at(NOWHERE))) as deliveries:
            try:
                async with asyncio.timeout(self.layout.timeout_s):
                    await deliveries.next()
            except TimeoutError:
                raise Unavailable(
                    f"channel {info.name!r} has not answered for {self.layout.timeout_s:g} s: "
                    "check the service with `woodpecker status`"
                ) from None
            check_beginning(deliveries, info)


class Snapshots:
    """The snapshots of the replicas with one name. Every method can raise Unavailable."""

    def __init__(
        self, env: Environment, channel: ChannelCheck, log: SnapshotLog, run: Run, owner: Owner
    ) -> None:
        self.owner = owner
        self._env = env
        self._channel = channel
        self._layout = channel.layout
        self._log = log
        self._run = run
        self._subscription = owner.subscription_in(log.name)

    def _call(self, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        return self._run(work)

    # --- looking and loading ---

    async def newest_unchecked(self) -> Head | None:
        """Return the head of the newest listed snapshot, unless there is none or it is damaged."""
        for snapshot in (await self._call(self._log.kept(self.owner)))[:1]:
            return await self._call(self._log.head_if_intact(self.owner, snapshot))
        return None

    async def survey(self, earlier: Survey | None = None) -> Survey:
        """Find the newest valid snapshot. The result of an ``earlier`` survey counts while its list does."""
        return await self._survey(self.owner, None, earlier)

    async def find_start(self, file: SnapshotFile) -> Survey:
        """Write the newest valid snapshot to a file.

        A channel that was restored under a new name uses those of its original at first.
        """
        found = await self._survey(self.owner, file, None)
        if not found.kept:
            wanted = self.owner.replica, self.owner.created_tick, self._layout.is_whole
            for listing in await self._call(self._log.listings()):
                if (
                    listing.owner.replica,
                    listing.owner.created_tick,
                    listing.owner.is_whole,
                ) == wanted:
                    found = await self._survey(listing.owner, file, None)
                    if found.newest is not None:
                        break
        return found

    async def _survey(
        self, owner: Owner, file: SnapshotFile | None, found: Survey | None
    ) -> Survey:
        # A saver may replace the snapshots, delete them and trim while they are being examined.
        while True:
            kept = await self._call(self._log.kept(owner))
            if found is not None and found.kept == kept:
                return found
            found = await self._examine(owner, kept, file)
            if not found.faults:
                return found

    async def _examine(self, owner: Owner, kept: Kept, file: SnapshotFile | None) -> Survey:
        faults: dict[StoredSnapshot, Corrupt | OutOfRange] = {}
        for snapshot in kept:
            try:
                head = await self._call(self._log.head(owner, snapshot))
                await self._channel.check(head.places)
                await self._call(self._log.download(head, file))
            except StaleMetadata:
                raise
            except (Corrupt, OutOfRange) as error:
                faults[snapshot] = error
            else:
                return Survey(kept, head, faults)
        return Survey(kept, None, faults)

    def warn_of(self, found: Survey) -> None:
        """Log why the newest snapshots were passed over."""
        for fault in self._faults_in(found):
            _log.warning("%s: %s; it starts from an earlier state instead", self.owner, fault)

    def lost(self, found: Survey, gap: OutOfRange) -> Corrupt | OutOfRange:
        """Return the error for a state that neither a snapshot nor the channel can provide."""
        faults = self._faults_in(found) or [f"log {self._log.name!r} has no snapshot of it"]
        advice = ADVICE if found.kept else f"check the replica's name, {ADVICE}"
        text = (
            f"{self.owner} cannot start: {'; '.join([without_advice(gap), *faults])}: {advice}. "
            "If the channel was restored, restore that log from the same backup under another "
            f"name (`--log {self._log.name}=NEW`), and pass the copy as snapshots="
        )
        damage = next(
            (fault for fault in found.faults.values() if isinstance(fault, Corrupt)), None
        )
        if damage is not None:
            return Corrupt(text, where=damage.where)
        return OutOfRange(text, earliest=gap.earliest)

    def _faults_in(self, found: Survey) -> list[str]:
        return [
            f"snapshot {snapshot.seq} in log {self._log.name!r} "
            + (
                f"is damaged ({error})"
                if isinstance(error, Corrupt)
                else f"does not fit the channel ({without_advice(error)})"
            )
            for snapshot, error in found.faults.items()
        ]

    # --- saving ---

    async def hold(self, *, trims: bool) -> None:
        """Create the subscription and the list if they are missing.

        Raises: InvalidRequest: the replica ``trims``, and the channel's leader would refuse that.
        """
        if trims:
            await self._check_trim()
        await self._call(self._log.register(self.owner))
        if self._layout.is_first_alone:
            await self._layout.confine(self._subscription)
        await create_everywhere(self._layout, self._admin, self._subscription)

    async def _check_trim(self) -> None:
        # Nothing lies below seq 0, so the leader only checks the request.
        try:
            await self._admin(self._layout.first).trim(0)
        except InvalidRequest as error:
            error.add_note(f"{self.owner} cannot be opened with trim=True")
            raise

    async def store(
        self,
        found: Survey,
        file: SnapshotFile,
        positions: tuple[SnapshotPosition, ...],
        count: int,
        keep: int,
    ) -> Head | None:
        """Upload a snapshot and list it, or return None if another has made it useless [C850]."""
        number = channel_snapshots.next_number(found.kept)
        head = await self._call(self._log.upload(self.owner, number, file, positions, count))
        may_be_listed = False
        try:
            if not await self._still_fits(positions, found):
                return None
            while True:
                found = await self.survey(earlier=found)
                if may_be_listed := head.snapshot in found.kept:
                    return head
                newest = found.newest.places if found.newest else ()
                kept = channel_snapshots.listed(found.kept, head, keep, found.faults, newest)
                if kept is None:
                    return None
                may_be_listed = True
                if await self._call(self._log.swap(self.owner, found.kept, kept)):
                    return head
        finally:
            if not may_be_listed:
                await self._call(self._log.discard(head))

    async def _still_fits(self, positions: tuple[SnapshotPosition, ...], found: Survey) -> bool:
        """Whether the channel continues a state. Raises: OutOfRange, unless a newer one is saved."""
        # The replica may not have noticed yet that a trim or a restore has cut off its state.
        try:
            await self._channel.check(positions)
        except OutOfRange as error:
            # Another replica may have saved and trimmed during the upload.
            later = (await self.survey(earlier=found)).newest
            if later is not None and not channel_snapshots.covers(positions, later.places):
                return False
            text = f"{self.owner} cannot save its state: {without_advice(error)}"
            raise OutOfRange(text, earliest=error.earliest) from error
        return True

    async def release(self, keep: int, *, trims: bool) -> None:
        """Give up the messages and objects that the listed snapshots do not need [C851, C852]."""
        kept = await self._call(self._log.kept(self.owner))
        if await self._call(self._log.is_held()):
            return
        head = None
        if (oldest := channel_snapshots.released_to(kept, keep)) is not None:
            # If it is damaged, the next snapshot evicts it.
            head = await self._call(self._log.head_if_intact(self.owner, oldest))
        # This comes first, so that a repair can tell an old list by its missing objects.
        await self._call(self._log.delete_garbage(self.owner, kept))
        # Another replica may have listed it, and know of more partitions.
        if head is not None and len(head.places) <= len(self._layout.partitions):
            moved = [pair for pair in enumerate(head.places) if pair[1] != NOTHING]
            await in_pool(lambda pair: self._release(*pair, trims=trims), moved, REFRESHES_AT_ONCE)

    async def _release(self, number: int, saved: SnapshotPosition, *, trims: bool) -> None:
        admin = self._admin(self._layout.partitions[number])
        position = position_of(saved, number + self._layout.first_number)
        moving = partial(self._move, admin, position)
        await with_retries(self._env.runtime, moving, Fenced, tries=RESET_TRIES)
        if trims:
            await trim(admin, start_at(position), dry_run=False, force=False, count_for_s=0)

    async def _move(self, admin: SubscriptionAdmin, position: Position) -> None:
        state = await admin.state(self._subscription, create=True)
        if position > state.done:
            await admin.commit(state, position)

    def _admin(self, info: ChannelInfo) -> SubscriptionAdmin:
        return SubscriptionAdmin(self._env, self._channel.lanes.consume(info.pchannel), info)
