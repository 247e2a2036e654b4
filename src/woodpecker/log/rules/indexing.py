"""Decides which segments are sealed by adding an index, so that their blocks stay where they are.

Rewriting a segment sends every byte to the bucket again and reads it twice. That pays off for small
blocks, because it saves readers many requests. Large blocks take one request each either way.

[L36] A segment is indexed only while its log has the option ``sealing=auto``, and the same CAS
permanently raises the manifest to format 3. Older versions would delete the blocks of any SEALED
segment, but they refuse that format. They then cannot list the store's logs either, so in a store
that one of them has created, the option is not the default until the store is upgraded.
"""

from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.space import SHORT_LIVED
from woodpecker.log.rules.window import REQUEST_BYTES

# No two blocks above this size fit into one range of a sealed object.
LARGE_BLOCK_BYTES = REQUEST_BYTES // 2
# A smaller segment is cheap to rewrite, which keeps its log readable for older versions.
LARGE_SEGMENT_BYTES = 64 << 20


def is_large(size_bytes: float, blocks: float) -> bool:
    """Whether a segment and its blocks are so large that a rewrite does not pay off."""
    return size_bytes >= max(LARGE_SEGMENT_BYTES, blocks * LARGE_BLOCK_BYTES)


def may_index(manifest: Manifest, *, has_storage_class: bool) -> bool:
    """Whether a log's large segments of kind ``object`` keep their blocks.

    Args:
        has_storage_class: long-lived objects of its storage get a class of their own. Blocks do not
            have that class, so only a rewrite moves the data there.
    """
    needs_class = has_storage_class and SHORT_LIVED not in manifest.attributes
    return manifest.options.sealing == "auto" and not needs_class


def should_index(manifest: Manifest, segment: Segment, *, has_storage_class: bool) -> bool:
    """Whether a CLOSED segment keeps its blocks when it is sealed."""
    assert segment.end is not None
    return (
        may_index(manifest, has_storage_class=has_storage_class)
        and segment.kind is Kind.OBJECT
        and is_large(segment.bytes, segment.end.block + 1)
    )
