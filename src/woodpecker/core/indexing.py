"""Decides which segments are sealed by adding an index, so that their blocks stay where they are.

Rewriting a segment sends every byte to the bucket again and reads it twice. That pays off for small
blocks, because it saves readers many requests. Large blocks take one request each either way.

[L36] A segment is indexed only while its log has the option ``sealing=auto``, and the same CAS
permanently raises the manifest to format 3. Older versions would delete the blocks of any SEALED
segment, but they refuse that format. They then cannot list the store's logs either, so in a store
that one of them has created, the option is not the default until the store is upgraded.
"""

from __future__ import annotations

from woodpecker.core.ids import Kind
from woodpecker.core.manifest import Manifest, Segment
from woodpecker.core.space import SHORT_LIVED
from woodpecker.core.window import REQUEST_BYTES

# No two blocks above this size fit into one range of a sealed object.
LARGE_BLOCK_BYTES = REQUEST_BYTES // 2
# A smaller segment is cheap to rewrite, which keeps its log readable for older versions.
LARGE_SEGMENT_BYTES = 64 << 20


def should_index(manifest: Manifest, segment: Segment, *, has_storage_class: bool) -> bool:
    """Whether a CLOSED segment keeps its blocks when it is sealed.

    Args:
        has_storage_class: long-lived objects of its storage get a class of their own. Blocks do not
            have that class, so only a rewrite moves the data there.
    """
    assert segment.end is not None
    if has_storage_class and SHORT_LIVED not in manifest.attributes:
        return False
    least_bytes = max(LARGE_SEGMENT_BYTES, (segment.end.block + 1) * LARGE_BLOCK_BYTES)
    return (
        manifest.options.sealing == "auto"
        and segment.kind is Kind.OBJECT
        and segment.bytes >= least_bytes
    )
