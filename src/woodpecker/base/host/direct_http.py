"""HTTP requests to Woodpecker's own processes and to a schema registry."""

from __future__ import annotations

import urllib.request
from http.client import HTTPResponse
from ssl import SSLContext


def open_directly(
    request: str | urllib.request.Request, *, timeout_s: float, tls: SSLContext | None = None
) -> HTTPResponse:
    """Like ``urlopen``, but ignores ``http_proxy``, which is meant for reaching a bucket.

    Raises: OSError.
    """
    opener = urllib.request.OpenerDirector()
    for handler in (
        # The HTTPS handler loads the system's certificates, so it is built only when it is needed.
        urllib.request.HTTPHandler() if tls is None else urllib.request.HTTPSHandler(context=tls),
        urllib.request.UnknownHandler(),
        urllib.request.HTTPDefaultErrorHandler(),
        urllib.request.HTTPErrorProcessor(),
    ):
        opener.add_handler(handler)
    reply: HTTPResponse = opener.open(request, timeout=timeout_s)
    return reply
