"""What one leader's log takes of a directory's disk, and what that disk allows it to do."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.errors import NotWritten
from woodpecker.log.rules import disk_space
from woodpecker.log.rules.disk_space import DiskSpace, PartlyDead, Room
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.space import Layout
from woodpecker.log.upkeep.disks import Disks
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.core.agenda import Agenda
from woodpecker.streaming.core.archive.expiry import limits_of
from woodpecker.streaming.core.archive.rules import is_archived, needed_from
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.frames import DiskStatus
from woodpecker.streaming.node.archive.figures import ArchiveFigures
from woodpecker.streaming.settings import StreamSettings


class NodeDisks:
    """Measures each disk once for all logs of a node, and applies ``log/rules/disk_space.py`` to it.

    A node cannot see the logs of its member's other workers, and takes them to be like its own.
    """

    def __init__(self, disks: Disks, runtime: Runtime, settings: StreamSettings) -> None:
        self.disks = disks
        self.users: dict[DiskUse, str] = {}  # with the storage of each
        self._runtime = runtime
        self._settings = settings
        self._latest: dict[str, tuple[DiskSpace | None, Room]] = {}
        self._due_ms: dict[str, float] = {}
        self._lent_ms: dict[str, float] = {}
        self._stored_bytes: dict[str, int] = {}
        self._release_bytes: dict[str, int] = {}
        self._scope = Scope(runtime)

    async def look(self, storage: str, *, at_once: bool = False) -> tuple[DiskSpace | None, Room]:
        """Return the free space and the room, after measuring them if that is due."""
        now_ms, settings = self._runtime.monotonic_ms(), self._settings
        if not at_once and now_ms < self._due_ms.get(storage, now_ms):
            return self._latest[storage]
        space = await self.disks.measure(storage)
        room = disk_space.ample_room(settings.archive_object_bytes)
        if space is not None:
            users = [use for use, used in self.users.items() if used == storage]
            self._stored_bytes[storage] = settings.workers * sum(use.stored_bytes for use in users)
            self._release_bytes[storage] = max((use.release_bytes for use in users), default=0)
            reserve_bytes = settings.workers * sum(use.reserve_bytes for use in users)
            if now_ms < self._lent_ms.get(storage, now_ms):
                reserve_bytes += self._release_bytes[storage]
            room = disk_space.room_on(
                space,
                reserve_bytes=reserve_bytes,
                writers=settings.workers * sum(use.is_written for use in users),
                object_bytes=settings.archive_object_bytes,
            )
        self._latest[storage], self._due_ms[storage] = (space, room), now_ms + room.look_ms
        if space is not None:
            await self._resize_aside(storage, space, room, now_ms)
        return space, room

    async def _resize_aside(
        self, storage: str, space: DiskSpace, room: Room, now_ms: float
    ) -> None:
        """Let the space that is set aside follow the logs and the free space."""
        if not room.is_short:
            if space.aside_bytes:
                await self.disks.set_aside(storage, 0)
        elif now_ms >= self._lent_ms.get(storage, now_ms):
            size_bytes = disk_space.set_aside_bytes(
                space, self._stored_bytes[storage], self._release_bytes[storage]
            )
            if size_bytes >= space.aside_bytes + room.round_bytes // 4:
                # A cancelled call would go on in its thread, and could create the file after `stop`.
                task = self._scope.task(self.disks.set_aside(storage, size_bytes), "set aside")
                await share_of(task)

    async def stop(self) -> None:
        """Give the space that is set aside back, once all logs are closed."""
        await asyncio.gather(*self._scope)
        for storage, (_, last) in list(self._latest.items()):
            if not last.is_short or (space := await self.disks.measure(storage)) is None:
                continue
            # The last look is old if this node's logs have moved away.
            now = disk_space.room_on(space, object_bytes=self._settings.archive_object_bytes)
            room = last if last.is_tight else now
            if not disk_space.keeps_aside_when_stopped(space, room, self._stored_bytes[storage]):
                await self.disks.set_aside(storage, 0)

    async def lend(self, storage: str, kept_bytes: int = 0) -> None:
        """Give up the space that is set aside, down to a size, for work that frees more."""
        before = None
        for _ in range(disk_space.STILL_LOOKS):
            space = await self.disks.measure(storage)
            if space is None or space.aside_bytes <= kept_bytes:
                # Another log or process may have given up even more meanwhile.
                kept_bytes = kept_bytes if space is None else space.aside_bytes
                break
            if disk_space.may_lend(space, before):
                break
            before = space
            await self._runtime.sleep_ms(disk_space.STILL_MS)
        self._lent_ms[storage] = self._runtime.monotonic_ms() + disk_space.LENT_MS
        await self.disks.set_aside(storage, kept_bytes)

    async def lend_if_exhausted(self, storage: str) -> None:
        """Do so if records and new segments may have no room otherwise."""
        space = await self.disks.measure(storage)
        if space is not None and disk_space.is_exhausted(space):
            await self.lend(storage)


class DiskUse:
    """One leader's view of its disk. In a bucket, it always has ample room.

    Attributes:
        space, room: the result of the last ``look``.
        reserve_bytes: what the log needs in order to free its oldest segment.
        stored_bytes: what the log and its archive take of the disk.
        release_bytes: on a short disk, the most that must be copied before a linked file can go.
        is_written: whether it has got messages in the last second.
        status: how the used space divides, or None in a bucket.
    """

    def __init__(
        self, node: NodeDisks, log: LogSpace, fold: Fold, figures: ArchiveFigures,
        settings: StreamSettings,
    ) -> None:  # fmt: skip
        self.space: DiskSpace | None = None
        self.room = disk_space.ample_room(settings.archive_object_bytes)
        self.reserve_bytes = self.stored_bytes = self.release_bytes = self._copy_bytes = 0
        self.is_written = False
        self.status: DiskStatus | None = None
        self._node = node
        self._log = log
        self._fold = fold
        self._agenda: Agenda | None = None
        self._has_passed = False  # whether any channel has been archived or trimmed
        self._limits: dict[int, int] = {}  # the retention sizes by vcid
        self._limit_bytes = 0
        self._figures = figures
        self._segment_bytes = self.room.step_bytes

    @property
    def directory(self) -> str:
        """The directory to which the log is written now, or "" for a bucket."""
        return self._node.disks.name_of(self._log.storage)

    @property
    def layout(self) -> Layout:
        """How the log is stored, as far as that is known without asking the store."""
        return self._log.known_layout()

    async def look(self, *, at_once: bool = False) -> None:
        """Tell the node what this log needs, and learn what the disk allows."""
        layout, storage = self.layout, self._log.storage
        self._copy_bytes = 0
        if self._figures.backlog_bytes:
            self._copy_bytes = disk_space.copying_bytes(
                layout, needed_from(self._fold), self._figures.backlog_bytes, self._segment_bytes
            )
        # A file is sealed in place only if the buffer is on the same disk, which is not known here.
        self.reserve_bytes = disk_space.reserve_of(
            layout, self._copy_bytes, seals_by_copying=self._log.kind is not Kind.OBJECT
        )
        self._figures.linked_ends = {
            end for end in self._figures.linked_ends if end > layout.trim_point
        }
        self.stored_bytes = (
            _size_of(self._unlinked_layout())
            + self._figures.stored_bytes
            + self._figures.unused_bytes
        )
        self.release_bytes = self._figures.release_bytes() if self.room.is_short else 0
        self._node.users[self] = storage
        self.space, self.room = await self._node.look(storage, at_once=at_once)

    def close(self) -> None:
        """Stop counting this log on its disk."""
        self._node.users.pop(self, None)

    async def check_round(self) -> None:
        """Raise NotWritten unless another round may begin."""
        is_unmeasured = self.space is None and self.directory
        if not (self.room.is_short or is_unmeasured):
            return
        await self.look(at_once=True)
        space, size_bytes = self.space, self.room.round_bytes
        if space is None or disk_space.may_begin_round(space, size_bytes, self._copy_bytes):
            return
        space = disk_space.lent_to_copies(space)
        if not disk_space.may_begin_round(space, size_bytes, self._copy_bytes):
            raise NotWritten(
                f"no room in {self.directory} for the {self._copy_bytes} bytes that must be copied "
                "before a segment can go: free space there, or delete or trim a channel"
            )
        await self._node.lend(self._log.storage, space.aside_bytes)

    async def make_room_for_records(self) -> None:
        """Use the space that is set aside if another program has taken all the rest."""
        if self.space is not None and disk_space.is_exhausted(self.space):
            await self._node.lend(self._log.storage)

    async def to_rewrite(self, objects: Sequence[PartlyDead]) -> set[int]:
        """Choose the objects that a short disk rewrites next, and return their tokens."""
        await self.look(at_once=True)
        if self.space is None:
            return set()
        space = disk_space.lent_to_copies(self.space) if self.room.is_full else self.space
        tokens = set(disk_space.to_rewrite(objects, space, self.room, self._figures.unused_bytes))
        if tokens and self.room.is_full:
            await self._node.lend(self._log.storage, space.aside_bytes)
        return tokens

    def spent_bytes(self, unneeded: int) -> int:
        """Estimate how much of the log lies below a seq."""
        return _size_below(self.layout, unneeded)

    def _unlinked_layout(self) -> Layout:
        """Leave out the segments that the archive counts, because it shares their files."""
        layout, ends = self.layout, self._figures.linked_ends
        closed = tuple(one for one in layout.closed if one.is_page or one.end_seq not in ends)
        return replace(layout, closed=closed)

    def _keeps_all_messages(self) -> bool:
        """Whether this is a young shared log, of which nothing but its own records is spent."""
        fold = self._fold
        has_spent = self._has_passed or self.layout.closed or fold.deleted or fold.ceded
        return is_archived(fold) and not has_spent

    def _follow_channels(self) -> None:
        fold = self._fold
        self._agenda = self._agenda or fold.changes.follow(fold.vchannels)
        for vcid in self._agenda.due():
            self._limit_bytes -= self._limits.pop(vcid, 0)
            if (channel := fold.vchannels.get(vcid)) is None:
                continue
            self._has_passed = self._has_passed or fold.passed(vcid) > channel.seq + 1
            if vcid in fold.policies and (limit_bytes := limits_of(fold, vcid)[1]):
                self._limits[vcid] = limit_bytes
                self._limit_bytes += limit_bytes

    def count(self, unneeded: int) -> None:
        """Update ``status``, given the seq below which nobody needs the log."""
        if self.space is None:
            if self._agenda is not None:
                self._fold.changes.leave(self._agenda)
            self.status, self._agenda, self._limits, self._limit_bytes = None, None, {}, 0
            return
        self._follow_channels()
        fold, figures, layout = self._fold, self._figures, self._unlinked_layout()
        spent_bytes = 0 if self._keeps_all_messages() else _size_below(layout, unneeded)
        needed_bytes = _size_of(layout) - spent_bytes
        status = DiskStatus(
            directory=self.directory,
            total_bytes=self.space.total_bytes,
            free_bytes=self.space.free_bytes,
            retained_bytes=figures.stored_bytes - figures.dead_bytes + needed_bytes,
            deleting_bytes=figures.dead_bytes + figures.unused_bytes + spent_bytes,
            limit_bytes=self._limit_bytes,
        )
        if is_archived(fold):
            # The log's own overhead stays retained, for as long as the messages between it do.
            copying_bytes = min(needed_bytes, figures.backlog_bytes)
            retained_bytes = status.retained_bytes - copying_bytes
            status = replace(status, retained_bytes=retained_bytes, copying_bytes=copying_bytes)
        self.status = status


def _size_of(layout: Layout) -> int:
    return sum(extent.size_bytes for extent in layout.closed) + layout.open_bytes


def _size_below(layout: Layout, seq: int) -> int:
    extents = [(extent.base_seq, extent.end_seq, extent.size_bytes) for extent in layout.closed]
    extents.append((layout.open_from, layout.tail, layout.open_bytes))
    return sum(
        size_bytes * (min(seq, end) - begin) // (end - begin)
        for begin, end, size_bytes in extents
        if begin < min(seq, end)
    )
