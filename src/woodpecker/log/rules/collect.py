"""The rules of garbage collection: which objects of an existing log can never be needed again.

The sweeper lists the objects first and reads the manifest afterwards. Every listed object was
therefore written, or at least started, before that read.

[L28] An object is garbage only if the manifest does not refer to it **and every command that could
still refer to it will always be refused**. All facts used below are monotonic: segment ids are
never reused, the end E of a closed segment never changes, a removed segment never returns, and the
anchor only advances. So a verdict stays right however late it is carried out. Age proves nothing,
because an upload that hung for a day may still be adopted.

[L35] The blocks of a kept segment are deleted only if the manifest or one of its pages shows that
the segment was rewritten. A worker's own rewrite proves nothing, because another worker may have
indexed the segment first.

[L40] Every fact that allows a deletion is final, so an old manifest allows no more than the current
one. That holds only while nobody builds on the old one, which L38 prevents.

These are the possible references:

- A block is needed by its segment while that is OPEN, CLOSED or indexed. Blocks past E of a closed
  segment were never acknowledged.
- A sealed object can be used by ``SealSegment`` for a CLOSED segment whose E is the one in its key.
- A page can be used by ``SpillPage`` while its first segment or first page is in the manifest.
- A register can be used by ``CloseSegment`` for the OPEN segment in its key, or by ``DropSegments``
  up to the anchor in its key.

End marks, objects of higher layers, and keys that this version does not know are never garbage.
"""

from collections.abc import Iterable, Mapping

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import State
from woodpecker.log.rules.manifest import Manifest, PageRef, Segment


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockItem:
    """A listed block, or an end mark, which is recognized by its size."""

    segment_id: int
    number: int
    is_mark: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SealedItem:
    """A listed sealed object.

    ``end_seq`` and ``digest`` identify the end that it was written for.
    """

    segment_id: int
    end_seq: int
    digest: str
    is_index: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PageItem:
    """A listed page."""

    key: str
    level: int
    first_segment: int
    last_segment: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterItem:
    """A listed register, for the end of a segment or, as an anchor, the start of the first kept one."""

    key: str
    segment_id: int
    is_anchor: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class FileItem:
    """A segment's file in a buffer directory, with the token of the writer that prepared it."""

    segment_id: int
    token: str


Item = BlockItem | SealedItem | PageItem | RegisterItem | FileItem


class Collector:
    """Decides which items are garbage, using a manifest that was read after they were listed.

    Args:
        manifest: it must not be a tombstone, and no deletion may be in progress.
        upper: the page references inside the manifest's higher-level pages, by key. If this is
            None, every page in the range of such a page counts as needed.
        paged: the segments that were looked up in pages, by id. None means that the segment ended
            empty. Objects with other ids in a page's range count as needed.
    """

    def __init__(
        self,
        manifest: Manifest,
        upper: Mapping[str, PageRef] | None = None,
        paged: Mapping[int, Segment | None] | None = None,
    ) -> None:
        assert not (manifest.is_tombstone or manifest.deleting), "that is for the deletion to judge"
        self._manifest = manifest
        self._upper = upper
        self._inline = {segment.id: segment for segment in manifest.segments}
        self._paged = paged or {}

    def is_newer_than_manifest(self, item: Item) -> bool:
        """Whether ``item`` proves that this manifest is older than the data beside it.

        Blocks and sealed objects are written only after the CAS that opened their segment, and were
        listed before the manifest was read. So an unknown segment means that someone restored old
        metadata.
        """
        if not isinstance(item, BlockItem | SealedItem):
            return False
        return item.segment_id >= self._manifest.next_segment_id

    def is_garbage(self, item: Item) -> bool:
        """Whether nothing refers to ``item`` and nothing ever can."""
        match item:
            case BlockItem():
                return self._block(item)
            case SealedItem():
                return self._sealed(item)
            case PageItem():
                return self._page(item)
            case RegisterItem():
                return self._register(item)
            case FileItem():
                return self._file(item)

    def may_drop_blocks(self, segment_id: int) -> bool:
        """Whether none of a segment's blocks can ever be needed again [L35]."""
        segment = self._find(segment_id)
        if segment is not None:
            return segment.is_rewritten
        may_be_indexed = self._manifest.has_indexed and self._may_be_paged(segment_id)
        return self._is_over(segment_id) and not may_be_indexed

    def _find(self, segment_id: int) -> Segment | None:
        return self._inline.get(segment_id) or self._paged.get(segment_id)

    def _may_be_paged(self, segment_id: int) -> bool:
        return self._is_paged(segment_id) and segment_id not in self._paged

    def _is_over(self, segment_id: int) -> bool:
        """Whether the segment can never be OPEN or CLOSED again: it is paged, dropped or never
        opened.
        """
        return segment_id < self._manifest.next_segment_id and segment_id not in self._inline

    def _block(self, item: BlockItem) -> bool:
        if item.is_mark:
            return False
        segment = self._find(item.segment_id)
        end = None if segment is None else segment.end
        return self.may_drop_blocks(item.segment_id) or (
            end is not None and item.number > end.block
        )

    def _file(self, item: FileItem) -> bool:
        segment = self._inline.get(item.segment_id)
        if segment is None:
            return self._is_over(item.segment_id)
        # Another token means that the file's opener lost a race, so its segment can never open.
        return segment.is_rewritten or item.token != segment.token

    def _sealed(self, item: SealedItem) -> bool:
        segment = self._find(item.segment_id)
        if segment is None:
            return self._is_over(item.segment_id) and not self._may_be_paged(item.segment_id)
        if segment.end is None:
            return False  # a takeover may upload the sealed object before its closing CAS
        if segment.sealed is not None and segment.sealed.is_index != item.is_index:
            return True
        return (item.end_seq, item.digest) != (segment.end.seq, segment.end.digest)

    def doubtful(self, items: Iterable[Item]) -> set[int]:
        """Return the ids to look up: those in a page's range that have data in ``items``.

        A take-over may have uploaded a sealed object for another E, or for a segment that then
        ended empty. Blocks are needed if their segment is indexed.
        """
        ids = {
            item.segment_id
            for item in items
            if isinstance(item, SealedItem) or (isinstance(item, BlockItem) and not item.is_mark)
        }
        return set(filter(self._is_paged, ids))

    def _is_paged(self, segment_id: int) -> bool:
        """Whether the id is in the kept range of a page."""
        return segment_id >= self._manifest.anchor.first_segment and any(
            page.first_segment <= segment_id <= page.last_segment for page in self._manifest.pages
        )

    def _page(self, item: PageItem) -> bool:
        if any(page.key == item.key for page in self._manifest.pages):
            return False
        if item.last_segment < self._manifest.anchor.first_segment:
            return True
        return not self._is_inside_upper(item) and not self._may_be_spilled(item)

    def _is_inside_upper(self, item: PageItem) -> bool:
        inside = any(
            page.level > item.level
            and page.first_segment <= item.first_segment
            and item.last_segment <= page.last_segment
            for page in self._manifest.pages
        )
        return inside and (self._upper is None or item.key in self._upper)

    def _may_be_spilled(self, item: PageItem) -> bool:
        """Whether SpillPage for this page may still be accepted, judging by its first segment."""
        first = item.first_segment
        return (
            first in self._inline
            or first >= self._manifest.next_segment_id
            or any(
                page.first_segment == first and page.level < item.level
                for page in self._manifest.pages
            )
        )

    def _register(self, item: RegisterItem) -> bool:
        manifest = self._manifest
        if item.key in (manifest.register_key, manifest.anchor.register_key):
            return False
        if item.is_anchor:
            return item.segment_id <= manifest.anchor.first_segment
        segment = self._inline.get(item.segment_id)
        if segment is None:
            return item.segment_id < manifest.next_segment_id
        return segment.state is not State.OPEN
