"""The tables of the archive. They are empty below feature level 3. ``core/archive/rules.py`` has the rules."""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Self

from msgspec import Struct, structs

from woodpecker.streaming.core.archive.records import (
    DEFAULT_POLICY,
    ArchiveObject,
    Extension,
    Policy,
    Replacement,
    Slice,
)
from woodpecker.streaming.core.steps import Steps, in_chunks
from woodpecker.streaming.core.tables.base import Table, VcidTable

_END_SEQ, _END_OFFSET = attrgetter("end_seq"), attrgetter("end_offset")


class Archive(Struct, frozen=True, array_like=True):
    """The slices of one channel, oldest first. The first may begin below the channel's start.

    Attributes:
        end_seq: what is delivered below this seq is in the slices, or is no longer kept.
        end_offset: the channel's next offset at ``end_seq``.
        clean_offset: everything below this offset has been compacted.
        content_bytes: the sum over its slices.
        tombstones_end: the seq and index after the last tombstone that was removed [C327].
        is_partial: later messages are to stay in the log.
    """

    end_seq: int = 0
    end_offset: int = 0
    clean_offset: int = 0
    content_bytes: int = 0
    slices: tuple[Slice, ...] = ()
    tombstones_end: tuple[int, int] = (0, 0)
    is_partial: bool = False

    def at_seq(self, seq: int) -> int:
        """Return the number of the first slice with a message at ``seq`` or later."""
        return bisect_right(self.slices, seq, key=_END_SEQ)

    def at_offset(self, offset: int) -> int:
        """Return the number of the first slice with a message at ``offset`` or later."""
        return bisect_right(self.slices, offset, key=_END_OFFSET)

    def messages_between(self, first: int, end: int) -> int:
        """Return the most messages that a channel has from an offset up to its end."""
        slices = self.slices[self.at_offset(first) :]
        archived = sum([min(one.messages, one.end_offset - first) for one in slices])
        return archived + max(0, end - max(first, self.end_offset))

    def at_tick(self, tick: int) -> int:
        """Return the number of the first slice with a message at ``tick`` or later."""
        return bisect_left(self.slices, tick, key=attrgetter("last_tick"))

    def find(
        self, locations: tuple[tuple[int, int], ...], like: Sequence[Slice] = ()
    ) -> int | None:
        """Return the number of the first of these slices, or None unless all follow each other.

        Args:
            like: slices that probably begin in the first of them, which spares a search.
        """
        if not locations:
            return 0
        token, at = locations[0]
        likely = self.at_offset(like[0].first_offset) if like else len(self.slices)
        numbers = range(len(self.slices))
        for number in chain(numbers[likely : likely + 1], reversed(numbers)):
            slice_ = self.slices[number]
            if slice_.token == token and slice_.at == at:
                found = tuple(
                    listed.location for listed in self.slices[number : number + len(locations)]
                )
                return number if found == locations else None
        return None


NO_ARCHIVE = Archive()


class ObjectTable(Table[int, ArchiveObject]):
    """Holds by token the objects that have at least one listed slice.

    Change rows only through its methods, which keep the sums current.

    Attributes:
        live_bytes: the size of the listed slices.
        linked_bytes: the part of them that lies in linked files.
        stored_bytes: the size of the objects. One that several logs use is divided among them.
        on_drop: is called with each object that leaves the table. A copy does not inherit it.
    """

    # As slots, these are not stored in checkpoints.
    __slots__ = ("linked_bytes", "live_bytes", "on_drop", "stored_bytes")

    def __init__(self) -> None:
        super().__init__()
        self.live_bytes = self.linked_bytes = self.stored_bytes = 0
        self.on_drop: Callable[[ArchiveObject], None] | None = None

    def copy(self) -> Self:
        """Return an independent table with the same sums."""
        made = type(self)()
        made.update(self)
        made.live_bytes, made.stored_bytes = self.live_bytes, self.stored_bytes
        made.linked_bytes = self.linked_bytes
        return made

    def put(self, row: ArchiveObject) -> None:
        """Add or replace a row."""
        if (old := self.get(row.token)) is not None:
            self._add_up(old, -1)
        self[row.token] = row
        self._add_up(row, 1)

    def remove(self, key: int) -> ArchiveObject:
        """Remove a row, report it and return it."""
        old = self.pop(key)
        self._add_up(old, -1)
        if self.on_drop is not None:
            self.on_drop(old)
        return old

    def add_slices(
        self, slices: Iterable[Slice], new: Mapping[int, ArchiveObject], tick: int
    ) -> None:
        """Count slices as live. ``new`` describes the objects that may not be listed yet."""
        for slice_ in slices:
            for token, size_bytes in slice_.uses:
                self._count(self.get(token) or new[token], size_bytes, tick)

    def drop_slices(self, slices: Iterable[Slice], tick: int) -> None:
        """Count slices as dead, and forget the objects that have no other."""
        for slice_ in slices:
            for token, size_bytes in slice_.uses:
                self._count(self[token], -size_bytes, tick)

    def replace_slices(
        self,
        old: Iterable[Slice],
        slices: Iterable[Slice],
        new: Mapping[int, ArchiveObject],
        tick: int,
    ) -> None:
        """Do both at once. Counting kept bytes twice would reset their object's ``dead_tick``."""
        more_bytes = Counter[int]()
        for sign, side in (1, slices), (-1, old):
            for token, size_bytes in chain.from_iterable(slice_.uses for slice_ in side):
                more_bytes[token] += sign * size_bytes
        for token, size_bytes in more_bytes.items():
            self._count(self.get(token) or new[token], size_bytes, tick)

    def retaining_slices(self, archives: Iterable[Archive]) -> Steps[None]:
        """Keep the objects of one side of a split. The other side's slices stay live [C216]."""
        own: dict[int, int] = {}

        def add_up(slices: list[Slice]) -> None:
            for slice_ in slices:
                for token, size_bytes in slice_.uses:
                    own[token] = own.get(token, 0) + size_bytes

        def divide(rows: list[ArchiveObject]) -> None:
            for known in rows:
                if (live_bytes := own.get(known.token)) is None:
                    self.remove(known.token)
                elif live_bytes != known.live_bytes:
                    others = known.used_bytes - live_bytes
                    self.put(structs.replace(known, live_bytes=live_bytes, others_bytes=others))

        yield from in_chunks(chain.from_iterable(archive.slices for archive in archives), add_up)
        yield from in_chunks(list(self.values()), divide)

    def inheriting_from(self, parent: str) -> Steps[None]:
        """Note in a child's first fold that its objects are stored by its ancestors [C213]."""

        def inherit(rows: list[ArchiveObject]) -> None:
            for known in rows:
                self[known.token] = structs.replace(known, stored_in=known.stored_in or parent)

        return in_chunks(self.values(), inherit)

    def lower_others(self, others: Iterable[tuple[int, int]], tick: int) -> None:
        """Count slices of other logs as dead, given by token the bytes that they still use."""
        for token, others_bytes in others:
            if (known := self.get(token)) and others_bytes < known.others_bytes:
                self._count(structs.replace(known, others_bytes=others_bytes), 0, tick)

    def _add_up(self, row: ArchiveObject, sign: int) -> None:
        self.live_bytes += sign * row.live_bytes
        self.stored_bytes += sign * _share_of(row)
        if row.is_linked:
            self.linked_bytes += sign * row.live_bytes

    def _count(self, known: ArchiveObject, more_bytes: int, tick: int) -> None:
        live_bytes = known.live_bytes + more_bytes
        if not live_bytes:
            self.remove(known.token)
            return
        has_dead = known.is_linked or live_bytes + known.others_bytes < known.size_bytes  # [C1751]
        dead_tick = (known.dead_tick or tick) if has_dead else 0
        self.put(structs.replace(known, live_bytes=live_bytes, dead_tick=dead_tick))


class ArchiveTable(VcidTable[Archive]):
    """Holds the archives by vcid. A channel has no row before its first round."""

    # The slices are counted when that is first needed. As a slot this is neither copied nor stored.
    __slots__ = ("_slices",)
    _slices: int

    def __setitem__(self, vcid: int, archive: Archive) -> None:
        if hasattr(self, "_slices"):
            self._slices += len(archive.slices) - len(self.of(vcid).slices)
        super().__setitem__(vcid, archive)

    def remove(self, key: int) -> Archive:
        """Remove a channel's archive, if it has one, and return it."""
        old = self.pop(key, NO_ARCHIVE)
        if hasattr(self, "_slices"):
            self._slices -= len(old.slices)
        return old

    def of(self, vcid: int) -> Archive:
        """Return a channel's archive, which may be empty."""
        return self.get(vcid, NO_ARCHIVE)

    @property
    def follow_log(self) -> bool:
        """Whether there is an archive that is not partial."""
        return any(not archive.is_partial for archive in self.values())

    def count_slices(self) -> int:
        """Return the number of slices of all channels."""
        if not hasattr(self, "_slices"):
            self._slices = sum(len(archive.slices) for archive in self.values())
        return self._slices

    def extend(self, change: Extension) -> None:
        """Append the slices of a round and move the end."""
        before = self.of(change.vcid)
        self[change.vcid] = Archive(
            change.end_seq,
            change.end_offset,
            before.clean_offset,
            before.content_bytes + _content_of(change.slices),
            before.slices + change.slices,
            before.tombstones_end,
            change.is_partial,
        )

    def replace(self, change: Replacement) -> tuple[Slice, ...]:
        """Replace slices that are listed, and return them."""
        before = self[change.vcid]
        first = before.find(change.old, change.slices)
        assert first is not None
        end = first + len(change.old)
        old = before.slices[first:end]
        self[change.vcid] = structs.replace(
            before,
            clean_offset=max(before.clean_offset, change.clean_offset),
            tombstones_end=max(before.tombstones_end, change.tombstones_end),
            content_bytes=before.content_bytes + _content_of(change.slices) - _content_of(old),
            slices=before.slices[:first] + change.slices + before.slices[end:],
        )
        return old

    def drop_below(self, vcid: int, seq: int, offset: int) -> tuple[Slice, ...]:
        """Remove the slices that lie wholly below a channel's start, and return them."""
        before = self.of(vcid)
        count = max(before.at_seq(seq), before.at_offset(offset))
        old = before.slices[:count]
        if old:
            content_bytes = before.content_bytes - _content_of(old)
            self[vcid] = structs.replace(
                before, content_bytes=content_bytes, slices=before.slices[count:]
            )
        return old


class UncopiedTable(VcidTable[int]):
    """Holds by vcid the seq from which the log must be read to get a channel's uncopied messages.

    A channel has a row only while it has messages beyond the end of its archive. This is a table of
    its own so that a batch costs one lookup.
    """


class PolicyTable(VcidTable[Policy]):
    """Holds by vcid the policies that differ from the default."""

    # This is found when it is first needed. As a slot it is neither copied nor stored.
    __slots__ = ("_compacted",)
    _compacted: dict[int, Policy]

    @property
    def compacted(self) -> Mapping[int, Policy]:
        """The policies of the compacted channels."""
        if not hasattr(self, "_compacted"):
            self._compacted = {vcid: policy for vcid, policy in self.items() if policy.compact}
        return self._compacted

    def __setitem__(self, vcid: int, policy: Policy) -> None:
        super().__setitem__(vcid, policy)
        if hasattr(self, "_compacted"):
            if policy.compact:
                self._compacted[vcid] = policy
            else:
                self._compacted.pop(vcid, None)

    def remove(self, key: int) -> Policy:
        """Give a channel the default policy, and return the one that it had."""
        if hasattr(self, "_compacted"):
            self._compacted.pop(key, None)
        return self.pop(key, DEFAULT_POLICY)

    def of(self, vcid: int) -> Policy:
        """Return a channel's policy."""
        return self.get(vcid, DEFAULT_POLICY)

    def set(self, vcid: int, policy: Policy) -> None:
        """Change a channel's policy."""
        if policy == DEFAULT_POLICY:
            self.remove(vcid)
        else:
            self[vcid] = policy


def _share_of(obj: ArchiveObject) -> int:
    return obj.size_bytes * obj.live_bytes // obj.used_bytes if obj.others_bytes else obj.size_bytes


def _content_of(slices: Iterable[Slice]) -> int:
    return sum(slice_.content_bytes for slice_ in slices)
