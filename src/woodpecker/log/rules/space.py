"""What a higher layer needs to know to free a log's space, and when sealing can be skipped.

[L34] An entry is *safe* once no lost disk can take it away: it lies in a sealed segment, or in a
segment of kind ``object`` whose blocks are in the same storage as sealed objects, and so do all
entries before it. A writer takes this from a manifest that still names it as the owner. After an
accepted loss, another writer may have sealed different entries at the same seqs.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest, Segment

# A log with this attribute expects to trim its segments within minutes. Older versions ignore it
# and seal them anyway, which does no harm.
SHORT_LIVED = "woodpecker.short-lived"
UNSEALED_MS = 10 * 60_000
# Only sealed segments can move from the manifest into pages, so few may wait.
MOST_UNSEALED = 128


@dataclass(frozen=True, slots=True, kw_only=True)
class Extent:
    """A closed segment, or a page of them: entries that are freed together."""

    base_seq: int
    end_seq: int
    size_bytes: int
    is_page: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """How a log's entries are stored, as its writer sees it.

    Attributes:
        safe: all entries below this seq are safe [L34].
        closed: the extents that are not wholly trimmed, oldest first.
        open_from: the first seq of the open segment, or the tail if none is open.
    """

    trim_point: int
    safe: int
    closed: tuple[Extent, ...]
    open_from: int
    tail: int
    open_bytes: int = 0

    @property
    def unsealed_bytes(self) -> int:
        """The size of the closed extents that are not safe yet."""
        return sum(extent.size_bytes for extent in self.closed if extent.end_seq > self.safe)


def safe_end(manifest: Manifest, visible: int) -> int:
    """Return the seq below which all entries are safe, given what the owner has acknowledged."""
    for segment in manifest.segments:
        if segment.sealed is None and segment.kind is not Kind.OBJECT:
            return min(segment.base_seq, visible)
    return visible


def layout_of(manifest: Manifest, *, visible: int, open_bytes: int) -> Layout:
    """Describe a log for its owner, which has acknowledged everything below ``visible``."""
    pages = [
        Extent(base_seq=page.base_seq, end_seq=page.end_seq, size_bytes=page.bytes, is_page=True)
        for page in manifest.pages
    ]
    segments = [
        Extent(base_seq=segment.base_seq, end_seq=segment.end.seq, size_bytes=segment.stored_bytes)
        for segment in manifest.segments
        if segment.end is not None
    ]
    return Layout(
        trim_point=manifest.trim_point,
        safe=safe_end(manifest, visible),
        closed=tuple(
            extent for extent in (*pages, *segments) if extent.end_seq > manifest.trim_point
        ),
        open_from=manifest.next_seq,
        tail=max(visible, manifest.next_seq),
        open_bytes=open_bytes,
    )


def may_stay_unsealed(manifest: Manifest, oldest: Segment, now_ms: int) -> bool:
    """Whether sealing should wait, because the segments will probably be trimmed first.

    Only kind ``object`` qualifies. For the other kinds, sealing is what moves entries to the
    storage. Segments are sealed in order, so one of another kind ends the wait for all before it.
    """
    unsealed = [segment for segment in manifest.segments if segment.sealed is None]
    return (
        SHORT_LIVED in manifest.attributes
        and len(unsealed) <= MOST_UNSEALED
        and all(segment.kind is Kind.OBJECT for segment in unsealed)
        and abs(now_ms - oldest.closed_at_ms) < UNSEALED_MS
    )
