"""Values behind the golden files of the archive: a slice with an entry of each kind, and its records."""

from woodpecker.streaming.codec import records, slices
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.archive.records import (
    ArchiveObject,
    ChangeArchives,
    Extension,
    Policy,
    Replacement,
    SetPolicy,
    Slice,
)
from woodpecker.streaming.core.batch_meta import StreamColumn
from woodpecker.streaming.core.records import CheckpointRef, CheckpointsRecord

ENTRIES = [
    Entry(slices.PLAIN, 5, 2, 2, 10, 100, 9, 1, 7, 200, [b"a" * 100, b"b" * 100], [], [], [], []),
    Entry(slices.KAFKA, 8, 4, 3, 12, 102, 12, 1, 90, 5, [b"batch"], [], [], [], []),
    Entry(slices.TRANSACTION, 12, 3, 1, 20, 110, 13, 2, 8, 9, [b"v"], [b"k"], [((b"n", b"v"),)], ["t"], [2]),
]  # fmt: skip
SLICE = Slice(7, 0, 326, 47, 0x2B24B87872D8DA2E, 5, 15, 10, 21, 100, 110, 90, 6, 214, 55, True)
POLICY = StreamColumn(
    term=5,
    limit=99,
    low=90,
    vcid=1,
    body=SetPolicy(policy=Policy(True, False, 9, 1, 2, 0.25, 3, 4)),
)
CHANGES = StreamColumn(
    term=5,
    limit=99,
    low=90,
    body=ChangeArchives(
        objects=(ArchiveObject(7, 1_700_000_000_000_000, 1, 4096),),
        extensions=(Extension(1, 10, 30, 16, 25, (SLICE,)),),
        replacements=(Replacement(2, ((6, 0), (6, 512)), (SLICE,), 15),),
    ),
)


def encode_slice() -> bytes:
    """Two blocks."""
    writer = slices.SliceWriter(1, 200)
    for entry in ENTRIES:
        writer.add(entry)
    return b"".join(writer.finish(7, 0)[1])


def decode_slice(data: bytes) -> list[Entry]:
    """The way back."""
    blocks = slices.stored_blocks(memoryview(data), SLICE)
    return [entry for block, stored in blocks for entry in slices.decode_block(stored, block)]


CHECKPOINTS = CheckpointsRecord(
    checkpoints=(CheckpointRef(seq=9, low=4, object="c", digest="d", size=5, term=7, copied=3),),
    reserve=(CheckpointRef(seq=5, low=4, object="c", digest="d", size=5, term=7, copied=3),),
    has_archive=True,
)


def encode_checkpoints() -> bytes:
    return records.encode(CHECKPOINTS, nonce="5" * 32)


def decode_checkpoints(data: bytes) -> CheckpointsRecord:
    return records.decode(data, CheckpointsRecord, where="sample")
