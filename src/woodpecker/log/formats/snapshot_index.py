"""The root and the index of a snapshot, as records in the envelope of ``envelope.py``.

Parts are hashed with SHA-256. With the SHA instructions of today's processors, hashlib does 1.5 GB/s
on one core. BLAKE3 does twice as much, but would be a dependency of every client.
"""

from hashlib import sha256

from msgspec.json import Decoder

from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.envelope import decode, encode, invalid_contents
from woodpecker.log.rules.snapshot_parts import Index, Root, why_invalid

MAX_INDEX_BYTES = 128 << 20
MAX_ROOT_BYTES = 16 << 10
INLINE_BYTES = 1_500  # an index up to this size lies in the root, which saves a request

_ROOT, _INDEX = Decoder(Root), Decoder(Index)


def hash_of(data: Buffer) -> bytes:
    """Return the hash that recognizes a part, or verifies an index."""
    return sha256(data).digest()


def hashes_of(data: Buffer, part_bytes: int) -> list[bytes]:
    """Return the hash of each part of a span."""
    view = memoryview(data)
    return [sha256(view[at : at + part_bytes]).digest() for at in range(0, len(view), part_bytes)]


def encode_root(root: Root) -> bytes:
    """Encode a root."""
    return encode("snapshotroot", root, MAX_ROOT_BYTES)


def decode_root(data: Buffer, *, where: str) -> Root:
    """Decode a root. Raises: Corrupt, or InvalidRequest if a newer version wrote it."""
    root = decode("snapshotroot", data, _ROOT, MAX_ROOT_BYTES, where)
    if not 0 <= sum(abs(obj.size_bytes) for obj in root.objects) <= MAX_INDEX_BYTES:
        raise invalid_contents(where, ValueError("its index is too large"))
    return root


def encode_index(index: Index) -> bytes:
    """Encode an index. Raises: InvalidRequest: it is too large."""
    return encode("snapshotindex", index, MAX_INDEX_BYTES)


def decode_index(data: Buffer, *, where: str) -> Index:
    """Decode and check an index. Raises: as ``decode_root``."""
    index = decode("snapshotindex", data, _INDEX, MAX_INDEX_BYTES, where)
    if (reason := why_invalid(index)) is not None:
        raise invalid_contents(where, ValueError(reason))
    return index
