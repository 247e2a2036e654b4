"""HTTP requests to Woodpecker's own processes and to a schema registry."""

import urllib.request
from http.client import HTTPResponse
from ssl import SSLContext

ERROR_BODY_BYTES = 1 << 20


class StatusError(OSError):
    """A response that reports no success. Unlike ``HTTPError``, it leaves nothing to be closed."""

    def __init__(self, response: HTTPResponse) -> None:
        super().__init__(f"HTTP Error {response.status}: {response.reason}")
        self.code, self.headers = response.status, response.headers
        with response:
            self.body = response.read(ERROR_BODY_BYTES)


def open_directly(
    request: str | urllib.request.Request, *, timeout_s: float, tls: SSLContext | None = None
) -> HTTPResponse:
    """Like ``urlopen``, but ignores ``http_proxy``, which is meant for reaching a bucket.

    Raises: OSError, such as ``StatusError``; HTTPException.
    """
    opener = urllib.request.OpenerDirector()
    for handler in (
        # The HTTPS handler loads the system's certificates, so it is built only when it is needed.
        urllib.request.HTTPHandler() if tls is None else urllib.request.HTTPSHandler(context=tls),
        urllib.request.UnknownHandler(),
    ):
        opener.add_handler(handler)
    reply: HTTPResponse = opener.open(request, timeout=timeout_s)
    if not 200 <= reply.status < 300:
        raise StatusError(reply)
    return reply
