"""Gives the sink's requests to a REST catalog a time limit, and disbelieves a gateway's answers."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from http import HTTPStatus
from typing import Any

import msgspec
from pyiceberg.catalog.rest import RestCatalog

TIMEOUT_S = 30.0
# pyiceberg logs in again after these, and catalogs send them with any body.
_ABOUT_LOGIN = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, 419)

_is_sink = ContextVar("is_sink", default=False)


class GuardedCatalog(RestCatalog):
    """Guards even its first request, which it makes while it is created."""

    def _create_session(self) -> Any:  # noqa: ANN401  a session of requests
        session = super()._create_session()
        guard(session)
        return session


@contextmanager
def guarded() -> Iterator[None]:
    """Mark this thread's requests as the sink's. A caller's own use of a catalog is left alone."""
    before = _is_sink.set(True)
    try:
        yield
    finally:
        _is_sink.reset(before)


def guard(session: Any) -> None:  # noqa: ANN401  a session of requests
    """Change how a session sends the sink's requests. A second call has no effect."""
    if "send" in vars(session):
        return
    send = session.send

    def send_guarded(request: Any, **options: Any) -> object:  # noqa: ANN401  passed on
        if not _is_sink.get():
            return send(request, **options)
        response = send(request, **options | {"timeout": options.get("timeout") or TIMEOUT_S})
        if request.method != "HEAD" and not _is_own(response.status_code, response.content):
            raise ConnectionError(
                f"an answer with status {response.status_code} is not that of an Iceberg catalog"
            )
        return response

    session.send = send_guarded


def _is_own(status: int, body: bytes) -> bool:
    is_redirect = HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST
    if is_redirect or status in (HTTPStatus.NO_CONTENT, *_ABOUT_LOGIN):
        return True
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        fields = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
        if status < HTTPStatus.BAD_REQUEST:
            return True
        # An error of the catalog is an object, and only one of its login is a string.
        error = bytes(fields.get("error", b""))
        return error.startswith(b"{") or (bool(error) and status == HTTPStatus.BAD_REQUEST)
    return False
