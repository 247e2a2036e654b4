"""Reads and writes the frames of Kafka's protocol: a length, a header and a message."""

from __future__ import annotations

import struct
from typing import Any

from msgspec import Struct

from woodpecker.kafka.wire.apis import API_VERSIONS, APIS, REFUSED, Api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.session_api import ApiRange, ApiVersionsResponse
from woodpecker.kafka.wire.tables import Malformed, Part, encode, reader, writer
from woodpecker.kafka.wire.varints import NO_TAGS, skip_tags
from woodpecker.streaming.core.features import LEVEL

SIZE = struct.Struct(">i")
_HEAD = struct.Struct(">hhih")  # key, version, correlation id, length of the client id
_CORRELATION = struct.Struct(">ii")


class UnknownVersion(Malformed):
    """Reports an API key or version that is not supported, so no response can be encoded."""

    def __init__(self, request: str, client: str) -> None:
        super().__init__(f"{request} of client {client!r} was not offered")
        self.request = request
        self.client = client


class Request(Struct, frozen=True, kw_only=True):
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
        raise Malformed(f"a client id of {size} bytes in a request of {len(data)}")
    client = str(data[_HEAD.size : at], "utf-8", "replace")
    api = APIS.get(key) or REFUSED.get(key)
    if api is not None and key == API_VERSIONS and not 0 <= version <= api.last:
        return Request(api=api, version=-1, correlation=correlation, client=client, body=None)
    if api is None or not api.first <= version <= api.last:
        name = f"request {key}" if api is None else api.name
        raise UnknownVersion(f"{name} version {version}", client)
    if key in REFUSED:
        body = api.request()
        return Request(api=api, version=version, correlation=correlation, client=client, body=body)
    is_flexible = version >= api.flexible_from
    if is_flexible:
        at, _ = skip_tags(data, at)
    body = reader(api.request, version, is_flexible=is_flexible)(data, at)
    return Request(api=api, version=version, correlation=correlation, client=client, body=body)


def write_response(request: Request, body: object) -> list[Part]:
    """Encode the frame of a response as a list of parts."""
    version = max(request.version, 0)
    is_flexible = version >= request.api.flexible_from
    parts: list[Part] = [b"", NO_TAGS] if is_flexible else [b""]
    writer(request.api.response, version, is_flexible=is_flexible)(parts, body)
    size = 4 + sum(map(len, parts))
    parts[0] = _CORRELATION.pack(size, request.correlation)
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
    if is_flexible:
        at, _ = skip_tags(data, at)
    return reader(api.response, version, is_flexible=is_flexible)(data, at)


def versions_offered(request: Request, level: int = LEVEL) -> ApiVersionsResponse:
    """Build the ApiVersions response for a store at this feature level.

    An unknown version is answered in version 0 (KIP-511).
    """
    ranges = [
        ApiRange(
            api_key=api.key,
            min_version=api.first if api.offered is None else api.offered,
            max_version=api.last_at(level),
        )
        for api in (APIS | REFUSED).values()
        if api.last_at(level) >= api.first
    ]
    unknown = request.version < 0
    return ApiVersionsResponse(
        error_code=Error.UNSUPPORTED_VERSION if unknown else Error.NONE, api_keys=ranges
    )
