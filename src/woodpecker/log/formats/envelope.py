"""The envelope of every record in ``log/formats/records.py``: one line of JSON with a checksum.

``{"woodpecker": kind, "format": n, "digest": d, "value": {...}}`` and a line feed. The digest
(XXH3-128) covers kind, format and the exact bytes of the value.

Callers make their decoders when they are imported. msgspec learns a class at its first use, and a
second thread that uses the class meanwhile crashes the process.
"""

import re
from typing import cast

import msgspec
from msgspec.json import Decoder
from xxhash import xxh3_128_hexdigest

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import Buffer

_FRONT = re.compile(
    rb'\{"woodpecker":"([a-z]{1,16})","format":([1-9][0-9]{0,8}),"digest":"([0-9a-f]{32})","value":'
)
_BACK = b"}\n"


def encode(kind: str, plain: object, limit_bytes: int, *, format_number: int = 1) -> bytes:
    """Wrap a JSON value in an envelope. Raises: InvalidRequest above ``limit_bytes``."""
    try:
        value = msgspec.json.encode(plain)
    except UnicodeEncodeError as error:
        raise InvalidRequest(f"this {kind} cannot be written as JSON: {error}") from error
    head = f'{{"woodpecker":"{kind}","format":{format_number},"digest":"'.encode()
    digest = xxh3_128_hexdigest(head + value).encode()
    data = b"".join([head, digest, b'","value":', value, _BACK])
    if len(data) > limit_bytes:
        raise InvalidRequest(
            f"{kind} record of {len(data)} bytes: at most {limit_bytes} are allowed"
        )
    return data


def decode[T](
    kind: str, data: Buffer, decoder: Decoder[T], limit_bytes: int, where: str, *, newest: int = 1
) -> T:
    """Check an envelope and decode its value. ``newest`` is the highest supported format.

    Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it.
    """
    if len(data) > limit_bytes:
        raise Corrupt(f"{where}: {len(data)} bytes are too many for a {kind} record", where=where)
    front, value = unwrap(kind, bytes(data), where)
    if front[1] != kind.encode():
        raise Corrupt(f"{where}: a {front[1].decode()} record where a {kind} belongs", where=where)
    if int(front[2]) > newest:
        raise InvalidRequest(
            f"{where}: {kind} format {int(front[2])} was written by a newer version of Woodpecker; "
            "upgrade this one to read it"
        )
    try:
        return decoder.decode(value)
    except (ValueError, RecursionError) as error:
        # Raised by msgspec, including its base64 decoding.
        raise invalid_contents(where, error) from error


def unwrap(kind: str, data: bytes, where: str) -> tuple[re.Match[bytes], bytes]:
    """Verify the checksum, and return the front and the value. ``kind`` is only for messages.

    Raises: Corrupt.
    """
    front = _FRONT.match(data)
    if front is None or not data.endswith(_BACK):
        raise Corrupt(f"{where}: this is not a complete {kind} record", where=where)
    value = data[front.end() : -len(_BACK)]
    if xxh3_128_hexdigest(data[: front.start(3)] + value) != front[3].decode():
        raise Corrupt(f"{where}: the {kind} record fails its checksum", where=where)
    return front, value


def convert[T](plain: object, decoder: Decoder[T], where: str) -> T:
    """Convert parsed JSON to the decoder's type. Raises: Corrupt."""
    try:
        return cast("T", msgspec.convert(plain, decoder.type))
    except (ValueError, RecursionError) as error:
        raise invalid_contents(where, error) from error


def invalid_contents(where: str, error: Exception) -> Corrupt:
    """Build the error for a value that is invalid although its checksum is correct."""
    return Corrupt(
        f"{where}: its checksum is correct, but its contents are invalid: {error}", where=where
    )
