"""Encodes a log's report of its needs as JSON, in the envelope that all records have."""

from msgspec.json import Decoder

from woodpecker.log.formats import envelope
from woodpecker.log.formats.block import Buffer
from woodpecker.streaming.core.splits.needs import Needs

KIND = "needs"
MAX_BYTES = 256 << 20
_DECODER = Decoder(Needs)


def encode_needs(needs: Needs) -> bytes:
    """Encode a report."""
    return envelope.encode(KIND, needs, MAX_BYTES)


def decode_needs(data: Buffer, *, where: str = KIND) -> Needs:
    """Decode a report. Raises: Corrupt, or InvalidRequest if a newer version wrote it."""
    return envelope.decode(KIND, data, _DECODER, MAX_BYTES, where)
