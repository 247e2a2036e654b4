"""What feature level 12 stores of a slice whose payloads lie in a linked file."""

from woodpecker.streaming.codec import links, slices
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.archive.records import (
    ArchiveObject,
    Extension,
    LinkArchives,
    Links,
    Slice,
)
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.write.admission import meta_of

ENTRIES = [
    Entry(slices.PLAIN, 5, 2, 2, 10, 100, 9, 1, 7, 400, [b"a" * 100, b"b" * 300], [b"k", b""], [], [], []),
    Entry(slices.PLAIN, 7, 1, 1, 12, 102, 12, 1, 8, 5, [b"small"], [], [], [], []),
    Entry(slices.KAFKA, 8, 4, 3, 13, 103, 13, 1, 90, 150, [b"c" * 150], [], [], [], []),
]  # fmt: skip
FILE = bytes(20) + b"a" * 100 + b"b" * 300 + bytes(30) + b"c" * 150
SLICE = Slice(
    7, 0, 695, 72, 14610567764871654396, 5, 12, 10, 14, 100, 103, 90, 6, 555, 0, False, 4,
    Links(274, 120, ((9, 550),)),
)  # fmt: skip
RECORD = LinkArchives(
    objects=(
        ArchiveObject(7, 1_700_000_000_000_000, 0, SLICE.stored_bytes),
        ArchiveObject(9, 1_700_000_000_000_000, 0, len(FILE), is_linked=True),
    ),
    extensions=(Extension(7, 0, 14, 12, 14, (SLICE,)),),
)
COLUMN = kinds.StreamColumn(term=5, limit=99, low=90, body=RECORD)


def encode_slice() -> bytes:
    """Three blocks, of which the first and the last have a hole."""
    writer = slices.SliceWriter(7, 400, has_end_index=True, link_bytes=100)
    for entry in ENTRIES:
        writer.add(entry)
    made, parts, open_map = links.finish_linked(writer, 7, 0, lambda _: 9)
    assert made == SLICE, made
    open_map.close([20, 450])
    return b"".join(parts)


def decode_slice(data: bytes) -> list[Entry]:
    """The way back, with the payloads of ``FILE``."""
    skeleton, parts = memoryview(data)[SLICE.links.map_bytes :], []
    for piece in links.check_stored(data, SLICE).pieces(0, SLICE.size_bytes, skeleton):
        is_missing = isinstance(piece, links.Missing)
        parts += piece.filled(FILE[piece.start :][: piece.length]) if is_missing else [piece]
    blocks = slices.stored_blocks(memoryview(b"".join(parts)), SLICE)
    return [entry for block, stored in blocks for entry in slices.decode_block(stored, block)]


def folded() -> Fold:
    """Return the fold of a log that lists the slice."""
    fold = Fold()
    records = [
        (kinds.Term(incarnation="i", features=12), 0),
        (kinds.Create(name="orders"), 7),
        (RECORD, 0),
    ]
    for tick, (body, vcid) in enumerate(records):
        fold.apply(meta_of(fold, body, tick=tick, limit=90, vcid=vcid))
    assert fold.archive_objects[9].live_bytes == 550
    return fold
