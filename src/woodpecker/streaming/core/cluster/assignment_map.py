"""The map from pchannels to their owners, which the coordinator pushes to clients.

A map is immutable. The coordinator sends each version as a delta against the previous one, with a
digest of the whole map. A client that computes another digest asks for the whole map again. The
digest is an incremental hash, the XOR of the entries' digests, so the cost of updating it depends
only on the size of the delta.

[C208] The map also carries the splits of logs. It shows a leader as serving only together with all
splits which that leader knows, so a client never takes it for the leader of a partition that has
left.
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.splits.slots import NO_SPLITS, Cession, Holders
from woodpecker.streaming.frames import MapChange, MapEntry, MapVersion

DIGEST_BYTES = 16
NO_VERSION = MapVersion(epoch=0, counter=0)


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignmentMap:
    """One version of the map.

    Attributes:
        entries: keyed by pchannel. Do not modify it.
        checksum: the digest as a number.
    """

    version: MapVersion = NO_VERSION
    entries: Mapping[str, MapEntry]
    checksum: int = 0
    holders: Holders = NO_SPLITS

    @property
    def digest(self) -> str:
        """The digest of the whole map, as 32 hex digits."""
        return f"{self.checksum:032x}"

    def changed(
        self,
        version: MapVersion,
        entries: Iterable[MapEntry],
        removed: Iterable[str] = (),
        cessions: Sequence[Cession] = (),
    ) -> AssignmentMap:
        """Return the next version. ``cessions`` has all splits, or none if they are unchanged."""
        assert version > self.version, "versions grow"
        after, checksum = dict(self.entries), self.checksum
        for entry in entries:
            before = after.get(entry.pchannel)
            if before is not None:
                checksum ^= _digest(before)
            checksum ^= _digest(entry)
            after[entry.pchannel] = entry
        for name in removed:
            gone = after.pop(name, None)
            if gone is not None:
                checksum ^= _digest(gone)
        holders = self.holders
        if cessions and tuple(cessions) != holders.cessions:
            holders = Holders(cessions)
        return AssignmentMap(version=version, entries=after, checksum=checksum, holders=holders)

    def whole(self) -> MapChange:
        """Return a frame with the whole map."""
        entries = tuple(self.entries.values())
        return MapChange(
            version=self.version,
            entries=entries,
            digest=self.digest,
            cessions=self.holders.cessions,
        )

    def since(self, before: AssignmentMap) -> MapChange:
        """Return a frame with the delta from ``before`` to this version."""
        return MapChange(
            version=self.version,
            entries=tuple(e for n, e in self.entries.items() if before.entries.get(n) != e),
            removed=tuple(name for name in before.entries if name not in self.entries),
            digest=self.digest,
            since=before.version,
            cessions=() if self.holders is before.holders else self.holders.cessions,
        )


EMPTY_MAP = AssignmentMap(entries={})


def applied(before: AssignmentMap, change: MapChange) -> AssignmentMap | None:
    """Return the map after a frame, or None if the receiver must ask for the whole map.

    A frame that is not newer than ``before`` changes nothing.
    """
    if change.version <= before.version:
        return before
    if change.since is None:
        after = EMPTY_MAP.changed(change.version, change.entries, cessions=change.cessions)
    elif change.since == before.version:
        after = before.changed(change.version, change.entries, change.removed, change.cessions)
    else:
        return None
    return after if after.digest == change.digest else None


def _digest(entry: MapEntry) -> int:
    """Hash one entry, as every other client must too (docs/reference/other-languages.md)."""
    fields = (entry.pchannel, str(entry.term), entry.node, entry.incarnation, entry.address)
    text = "\0".join((*fields, "1" if entry.serving else "0"))
    return int.from_bytes(blake2b(text.encode(), digest_size=DIGEST_BYTES).digest(), "big")
