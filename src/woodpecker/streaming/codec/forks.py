"""Encodes a fork as JSON, in the envelope that all records have."""

from msgspec import to_builtins
from msgspec.json import Decoder

from woodpecker.log.formats import envelope
from woodpecker.log.formats.block import Buffer
from woodpecker.streaming.core.backup.history import Fork

KIND = "fork"
MAX_BYTES = 256 << 20
_DECODER = Decoder(Fork)


def encode_fork(fork: Fork) -> bytes:
    """Encode a fork. Equal forks give equal bytes."""
    plain = to_builtins(fork)
    for name in ("originals", "follows_other", "unrelated"):
        if not plain[name]:
            del plain[name]
    return envelope.encode(KIND, plain, MAX_BYTES)


def decode_fork(data: Buffer, *, where: str = KIND) -> Fork:
    """Decode a fork. Raises: Corrupt, or InvalidRequest if a newer version wrote it."""
    return envelope.decode(KIND, data, _DECODER, MAX_BYTES, where)
