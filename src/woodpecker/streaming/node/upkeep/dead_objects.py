"""Finds and deletes the objects of an archive that the fold no longer names [C58] [C60]."""

from __future__ import annotations

from woodpecker.observability.names import Counter
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.freeing import may_delete, may_sweep
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep.offset_index import delete_unless_held
from woodpecker.streaming.node.upkeep.sharing import FamilyNeeds


class DeadObjects:
    """Tracks one leader's objects from when they are written or listed until they are deleted."""

    def __init__(self, leader: PchannelLeader, family: FamilyNeeds) -> None:
        self._leader = leader
        self._family = family
        self._alive: dict[int, tuple[str, int]] = {}  # the name and size, by token
        self._dead: dict[str, tuple[int, int]] = {}  # since which seq, and the size, by name
        self._lent: dict[str, tuple[int, int]] = {}  # the same for those that descendants need
        self._add_named()

    @property
    def has_lent(self) -> bool:
        """Whether some objects are kept only for logs that were split from this one [C215]."""
        return bool(self._lent)

    @property
    def unnamed_at(self) -> int:
        """The seq that must be safe before the oldest dead object may go, or 0 if there is none."""
        return min((seq for seq, _ in self._dead.values()), default=0)

    @property
    def size_bytes(self) -> int:
        """The size of the dead objects."""
        return sum(size for _, size in self._dead.values())

    async def sweep(self) -> None:
        """List the archive, to learn of what earlier leaders left behind. Raises: Unavailable."""
        for found in await self._leader.log.objects.list(archive.PREFIX):
            parsed = archive.parse_name(found.name)
            if parsed is not None and may_sweep(parsed[0], self._leader.archive.leader_tick):
                self._alive[parsed[1]] = (found.name, found.size)

    def notice(self) -> None:
        """Find the objects that the fold does not name, and that no record can name any more."""
        store, fold = self._leader.archive, self._leader.sequencer.fold
        for stored in store.written:
            self._alive[stored.token] = (archive.name_of(stored), stored.size_bytes)
        store.written.clear()
        for token in self._alive.keys() - fold.archive_objects.keys() - store.pending:
            name, size_bytes = self._alive.pop(token)
            if name in self._dead or name in self._lent:
                continue
            if self._is_needed(name):
                self._lent[name] = fold.next_seq, size_bytes
                self._family.expect_change()
            else:
                self._dead[name] = fold.next_seq, size_bytes

    def notice_released(self) -> None:
        """Find the objects that the descendants have given up, after reading their reports."""
        for name in [name for name in self._lent if not self._is_needed(name)]:
            self._dead[name] = self._lent.pop(name)

    def _is_needed(self, name: str) -> bool:
        parsed = archive.parse_name(name)
        assert parsed is not None
        return self._family.is_needed(token=parsed[1], leader_tick=parsed[0])

    async def delete(self, safe: int) -> None:
        """Delete what is safely dead, unless a backup holds the log. Raises: Unavailable."""
        names = sorted(name for name, (seq, _) in self._dead.items() if may_delete(seq, safe))
        if await delete_unless_held(self._leader.log, names):
            for name in names:
                self._leader.counts.add(Counter.STREAM_ARCHIVE_FREED, self._dead.pop(name)[1])

    def _add_named(self) -> None:
        for token, stored in self._leader.sequencer.fold.archive_objects.items():
            if not stored.stored_in:
                self._alive[token] = (archive.name_of(stored), stored.size_bytes)
