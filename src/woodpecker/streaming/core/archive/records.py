"""The records that describe the archive, in which each channel's messages lie apart from the log.

A *slice* holds consecutive messages of one channel, and an *object* holds the slices of many
channels. All these structs are stored as they are declared, so the order of their fields is a format.

A channel's start has no record of its own. It is raised by ``Cut``, whether a user deletes records or
they expire.
"""

from msgspec import Struct

NEVER_MS = (1 << 63) - 1


class Policy(Struct, frozen=True, array_like=True):
    """What a channel keeps, apart from its retention age. The defaults are Kafka's.

    Attributes:
        compact: only the newest message of each key is kept.
        delete: age and size remove messages. It is false for ``cleanup.policy=compact`` alone.
        retention_bytes: the oldest messages are removed as long as this much remains.
        version: grows with each change, so that a delayed one cannot undo a later one.
    """

    compact: bool = False
    delete: bool = True
    retention_bytes: int | None = None
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int = NEVER_MS
    min_dirty_ratio: float = 0.5
    delete_retention_ms: int = 86_400_000
    version: int = 0


DEFAULT_POLICY = Policy()


class Links(Struct, frozen=True, array_like=True, gc=False):
    """Says that a slice is stored without its large payloads, which lie in linked files.

    Attributes:
        stored_bytes: what the slice takes of its own object, including the map with which it begins.
        map_bytes: the size of that map, which says where the payloads are.
        files: the token of each linked file, and how many of its bytes the slice uses.
    """

    stored_bytes: int
    map_bytes: int
    files: tuple[tuple[int, int], ...]


class Slice(Struct, frozen=True, array_like=True, gc=False):
    """Where one slice is stored, and which messages it holds. It is never empty.

    The bounds are those of its first and last entry. Offsets may have gaps inside a slice and
    between slices.

    Attributes:
        token: identifies its object.
        at: the position of its first byte in the object.
        size_bytes: its size, including the index with which it begins and any linked payloads.
        digest: the XXH3-64 digest of the index, which in turn has the digests of the blocks.
        newest_ms: the newest create time in it.
        content_bytes: the size of its messages, as quotas and retention by size count it.
        tombstones_us: when a compaction last removed the values that its tombstones delete, or 0
            if it has no such tombstones.
        has_unreadable: a compaction found a batch in it that cannot be unpacked.
        end_index: the index after that of its last message's position, or 0 if it was written
            below feature level 5. With it, the slice can expire without being read [C122].
        links: None if all its bytes are in its object.
    """

    token: int
    at: int
    size_bytes: int
    index_bytes: int
    digest: int
    first_offset: int
    end_offset: int
    first_seq: int
    end_seq: int
    first_tick: int
    last_tick: int
    newest_ms: int
    messages: int
    content_bytes: int
    tombstones_us: int = 0
    has_unreadable: bool = False
    end_index: int = 0
    links: Links | None = None

    @property
    def stored_bytes(self) -> int:
        """What it takes of its own object."""
        return self.size_bytes if self.links is None else self.links.stored_bytes

    @property
    def files(self) -> tuple[tuple[int, int], ...]:
        """The token of each linked file that it needs, with the bytes that it uses there."""
        return () if self.links is None else self.links.files

    @property
    def uses(self) -> tuple[tuple[int, int], ...]:
        """The same for all objects that it needs, beginning with its own."""
        if self.links is None:
            return ((self.token, self.size_bytes),)
        return (self.token, self.links.stored_bytes), *self.links.files

    @property
    def location(self) -> tuple[int, int]:
        """The token and position, which no other slice has."""
        return self.token, self.at


class ArchiveObject(Struct, frozen=True, array_like=True, gc=False):
    """An object that holds slices.

    Attributes:
        token: a random number.
        leader_tick: the tick at which its writer became leader.
        storage: the index of the log's storage to which it was written.
        live_bytes: the size of its slices that are still listed. The fold computes this.
        dead_tick: since when it has had dead bytes, or 0. The fold computes this as well.
        stored_in: the ancestor whose log stores it, or "" for this log [C213].
        others_bytes: the size of the slices that other logs may still list after a split [C216].
        is_linked: it is the sealed file of a segment, and holds payloads instead of slices.
    """

    token: int
    leader_tick: int
    storage: int
    size_bytes: int
    live_bytes: int = 0
    dead_tick: int = 0
    stored_in: str = ""
    others_bytes: int = 0
    is_linked: bool = False

    @property
    def used_bytes(self) -> int:
        """The size of the slices that any log may still list."""
        return self.live_bytes + self.others_bytes


class Extension(Struct, frozen=True, array_like=True):
    """Moves the end of one channel's archive. It has no slices if nothing was worth copying.

    Attributes:
        from_seq: where the archive ended when the round began.
        end_seq: everything that is delivered below this seq has been copied or left out.
        end_offset: the channel's next offset at ``end_seq``.
        low: reading the log from here yields, whole, everything delivered from ``end_seq`` on.
        is_partial: later messages are to stay in the log.
    """

    vcid: int
    from_seq: int
    end_seq: int
    end_offset: int
    low: int
    slices: tuple[Slice, ...] = ()
    is_partial: bool = False


class Replacement(Struct, frozen=True, array_like=True):
    """Replaces adjacent slices of one channel, after merging, moving or compacting them.

    A new slice may be one of the old ones with other notes. Both lists may be empty.

    Attributes:
        old: the ``location`` of each slice that is replaced, in order.
        clean_offset: everything below this offset is compacted now. A lower value changes nothing.
        tombstones_end: the seq and index after the last tombstone that this removes [C327].
    """

    vcid: int
    old: tuple[tuple[int, int], ...]
    slices: tuple[Slice, ...]
    clean_offset: int = 0
    tombstones_end: tuple[int, int] = (0, 0)


class SetPolicy(Struct, frozen=True, kw_only=True):
    """Sets the policy of the channel ``vcid``."""

    policy: Policy


class ChangeArchives(Struct, frozen=True, kw_only=True):
    """Changes the archives of several channels. ``objects`` describes those of the new slices."""

    objects: tuple[ArchiveObject, ...] = ()
    extensions: tuple[Extension, ...] = ()
    replacements: tuple[Replacement, ...] = ()


class LinkArchives(ChangeArchives, frozen=True, kw_only=True):
    """The same with slices that have links, which an older version must refuse to read [C49]."""
