"""What feature level 11 stores of the contents of a snapshot."""

from woodpecker.log.formats.records import digest_of
from woodpecker.log.formats.snapshot_index import encode_index, encode_root, hash_of, hashes_of
from woodpecker.log.rules.snapshot_parts import Index, IndexedFile, Packer, Root, SnapshotObject

FILES = {b"db/\xff.sst": b"0123" * 2 + b"45", b"db/LOCK": b"", b"CURRENT": b"45"}
PART_BYTES, PACKED = 4, b"012345"
NAME = f"{7:020}-{'ab' * 16}-"


def _index() -> Index:
    packer = Packer(PART_BYTES, None, ())
    for data in FILES.values():
        packer.add(hashes_of(data, PART_BYTES), data)
    files = [
        IndexedFile(path=path, size_bytes=len(data), mode=0o640) for path, data in FILES.items()
    ]
    pack = SnapshotObject(name=f"{NAME}000000", size_bytes=len(PACKED), digest=digest_of(PACKED))
    return packer.index([b"db"], files, [pack])


INDEX = _index()
_STORED = encode_index(INDEX)
_OWN = SnapshotObject(name=f"{NAME}000001", size_bytes=len(_STORED), digest=digest_of(_STORED))
ROOTS = {
    "snapshotroot.v1.json": Root(sha256=hash_of(_STORED), objects=(_OWN,)),
    "snapshotroot-inline.v1.json": Root(sha256=hash_of(_STORED), inline=_STORED),
}
SAMPLES = [
    ("snapshotindex.v1.json", lambda: encode_index(INDEX), INDEX),
    *((file, lambda root=root: encode_root(root), root) for file, root in ROOTS.items()),
]
