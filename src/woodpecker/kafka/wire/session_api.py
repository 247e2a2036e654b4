"""What a connection begins with: versions, and the login."""

from collections.abc import Sequence
from typing import Annotated

from woodpecker.kafka.wire.tables import (
    STAYS_ENCODED,
    Blob,
    Int16,
    Int32,
    Int64,
    Text,
    message,
    since,
)


@message
class ApiVersionsRequest:
    client_software_name: Text = since(3, default="")
    client_software_version: Text = since(3, default="")


@message
class ApiRange:
    api_key: Int16
    min_version: Int16
    max_version: Int16


@message
class ApiVersionsResponse:
    error_code: Int16 = 0
    api_keys: Annotated[Sequence[ApiRange], STAYS_ENCODED]
    throttle_time_ms: Int32 = since(1, default=0)


@message
class SaslHandshakeRequest:
    mechanism: Text


@message
class SaslHandshakeResponse:
    error_code: Int16 = 0
    mechanisms: Sequence[Text] = ()


@message
class SaslAuthenticateRequest:
    auth_bytes: Blob


@message
class SaslAuthenticateResponse:
    error_code: Int16 = 0
    error_message: Text | None = None
    auth_bytes: Blob = b""
    session_lifetime_ms: Int64 = since(1, default=0)
