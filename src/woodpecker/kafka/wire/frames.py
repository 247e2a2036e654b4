"""Reads and writes the frames of Kafka's protocol: a length, a header and a message."""

import functools
import struct
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from woodpecker.kafka.wire.apis import API_VERSIONS, APIS, REFUSED, Api
from woodpecker.kafka.wire.encoded import Encoded
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.session_api import ApiRange, ApiVersionsResponse
from woodpecker.kafka.wire.tables import Malformed, Part, encode, reader, writer
from woodpecker.kafka.wire.varints import NO_TAGS, skip_tags

SIZE = struct.Struct(">i")
_HEAD = struct.Struct(">hhih")  # key, version, correlation id, length of the client id
_CORRELATION = struct.Struct(">ii")

_Codec = tuple[Api, Callable[[memoryview, int], object] | None, Callable[[list[Part], Any], None]]
SCRAM_START = b"n,,"
_codecs: dict[tuple[int, int], _Codec] = {}  # by key and version


class UnknownVersion(Malformed):
    """Reports an API key or version that is not supported, so no response can be encoded."""

    def __init__(self, request: str, client: str) -> None:
        super().__init__(f"{request} of client {client!r} was not offered")
        self.request = request
        self.client = client


class Request(Struct, frozen=True):
    """Holds one parsed request.

    Attributes:
        body: None for an unknown version of ApiVersions, which still gets the supported versions.
        too_large: Why the records of a Produce request were discarded, or "" if they were not.
    """

    api: Api
    version: int
    correlation: int
    client: str
    body: object
    too_large: str = ""


def read_request(data: memoryview) -> Request:
    """Parse a frame without its length prefix. Raises: Malformed, UnknownVersion."""
    try:
        key, version, correlation, size = _HEAD.unpack_from(data)
    except struct.error:
        raise Malformed(f"a request of {len(data)} bytes") from None
    at = _HEAD.size if size == -1 else _HEAD.size + size
    if not _HEAD.size <= at <= len(data):
        if data[:3] == SCRAM_START:
            raise Malformed("a login without a SaslHandshake: let the client send ApiVersions")
        raise Malformed(f"a client id of {size} bytes in a request of {len(data)}")
    client = str(data[_HEAD.size : at], "utf-8", "replace")
    api, read, _ = _codecs.get((key, version)) or _codec_of(key, version, client)
    if read is None:
        is_known = key in REFUSED
        version, body = (version, api.request()) if is_known else (-1, None)
        return Request(api, version, correlation, client, body)
    if version >= api.flexible_from:
        at, _ = skip_tags(data, at)
    return Request(api, version, correlation, client, read(data, at))


def _codec_of(key: int, version: int, client: str) -> _Codec:
    """Return the API, and the functions that read a request and write its response.

    A request that is not to be read has no reader. Raises: UnknownVersion.
    """
    api = APIS.get(key) or REFUSED.get(key)
    if api is not None and key == API_VERSIONS and version not in api.accepted:
        return api, None, writer(api.response, 0)
    if api is None or version not in api.accepted:
        name = f"request {key}" if api is None else api.name
        raise UnknownVersion(f"{name} version {version}", client)
    is_flexible = version >= api.flexible_from
    read = None if key in REFUSED else reader(api.request, version, is_flexible=is_flexible)
    codec = _codecs[key, version] = (
        api,
        read,
        writer(api.response, version, is_flexible=is_flexible),
    )
    return codec


def write_response(request: Request, body: object) -> list[Part]:
    """Encode the frame of a response as a list of parts."""
    api, version = request.api, request.version
    _, _, write = _codecs.get((api.key, version)) or _codec_of(api.key, version, request.client)
    # The response to ApiVersions has the old header, so that a client can read it in any version.
    parts: list[Part] = (
        [b"", NO_TAGS] if version >= api.flexible_from and api.key != API_VERSIONS else [b""]
    )
    write(parts, body)
    parts[0] = _CORRELATION.pack(4 + sum(map(len, parts)), request.correlation)
    return parts


def write_request(key: int, version: int, correlation: int, client: str, body: object) -> bytes:
    """Encode the frame of a request, as a client sends it."""
    name = client.encode()
    is_flexible = key in APIS and version >= APIS[key].flexible_from
    parts = encode(body, version, is_flexible=is_flexible)
    head = _HEAD.pack(key, version, correlation, len(name)) + name
    if is_flexible:
        head += NO_TAGS
    return b"".join((SIZE.pack(len(head) + sum(map(len, parts))), head, *parts))


def read_response(api: Api, version: int, data: memoryview) -> Any:  # noqa: ANN401  any message
    """Parse the frame of a response without its length prefix. Raises: Malformed."""
    at, is_flexible = SIZE.size, version >= api.flexible_from  # after the correlation id
    if is_flexible and api.key != API_VERSIONS:
        at, _ = skip_tags(data, at)
    return reader(api.response, version, is_flexible=is_flexible)(data, at)


def versions_offered(request: Request) -> ApiVersionsResponse:
    """Build the ApiVersions response.

    An unknown version is answered in version 0 (KIP-511).
    """
    error = Error.UNSUPPORTED_VERSION if request.version < 0 else Error.NONE
    ranges: Any = _encoded_ranges(max(request.version, 0))
    return ApiVersionsResponse(error_code=error, api_keys=ranges)


@functools.cache
def _encoded_ranges(version: int) -> Encoded:
    is_flexible, parts = version >= APIS[API_VERSIONS].flexible_from, list[Part]()
    offered = (APIS | REFUSED).values()
    for api in offered:
        first = api.first if api.offered is None else api.offered
        api_range = ApiRange(api_key=api.key, min_version=first, max_version=api.last)
        parts += encode(api_range, version, is_flexible=is_flexible)
    return Encoded(len(offered), (b"".join(parts),))
