"""Encodes a replica's record and a snapshot's head as JSON, in the envelope that all records have."""

from msgspec import to_builtins
from msgspec.json import Decoder

from woodpecker.log.formats import envelope
from woodpecker.log.formats.block import Buffer
from woodpecker.log.formats.records import MAX_CURSOR_DATA_BYTES
from woodpecker.streaming.core.replicas.records import ReplicaRecord, SnapshotHead

RECORD, HEAD = "replica", "replicahead"
MAX_HEAD_BYTES = 16 << 20
OWNED_FORMAT = 2  # of a record with an owner, which older commands would drop
_RECORD, _HEAD = Decoder(ReplicaRecord), Decoder(SnapshotHead)


def encode_replica(record: ReplicaRecord) -> bytes:
    """Encode a record as the data of a cursor. Raises: InvalidRequest: it is too large."""
    if record.owner:
        return envelope.encode(RECORD, record, MAX_CURSOR_DATA_BYTES, format_number=OWNED_FORMAT)
    fields = to_builtins(record)
    del fields["owner"]
    return envelope.encode(RECORD, fields, MAX_CURSOR_DATA_BYTES)


def decode_replica(data: Buffer, *, where: str = RECORD) -> ReplicaRecord:
    """Decode a record. Raises: Corrupt, or InvalidRequest if a newer version wrote it."""
    return envelope.decode(RECORD, data, _RECORD, MAX_CURSOR_DATA_BYTES, where, newest=OWNED_FORMAT)


def encode_head(head: SnapshotHead) -> bytes:
    """Encode a head. Raises: InvalidRequest: it is too large."""
    return envelope.encode(HEAD, head, MAX_HEAD_BYTES)


def decode_head(data: Buffer, *, where: str = HEAD) -> SnapshotHead:
    """Decode a head. Raises: Corrupt, or InvalidRequest if a newer version wrote it."""
    return envelope.decode(HEAD, data, _HEAD, MAX_HEAD_BYTES, where)
