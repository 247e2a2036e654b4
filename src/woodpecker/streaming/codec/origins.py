"""Encodes the split that created a log, which that log keeps among its objects [C454]."""

from msgspec.json import Decoder

from woodpecker.log.formats import envelope
from woodpecker.log.formats.block import Buffer
from woodpecker.streaming.core.splits.layout import Split

# This is both the name of the object and the kind in its envelope.
ORIGIN = "origin"
MAX_BYTES = 1 << 20
_DECODER = Decoder(Split)


def encode_origin(split: Split) -> bytes:
    """Encode a split. Equal splits give equal bytes."""
    return envelope.encode(ORIGIN, split, MAX_BYTES)


def decode_origin(data: Buffer, *, where: str = ORIGIN) -> Split:
    """Decode a split. Raises: Corrupt, or InvalidRequest if a newer version wrote it."""
    return envelope.decode(ORIGIN, data, _DECODER, MAX_BYTES, where)
