"""Gets the tokens for a login with OAUTHBEARER from an OAuth token endpoint.

No error quotes a token, a secret, or free text from the endpoint, which may repeat either.
"""

import re
import ssl
from base64 import b64encode
from dataclasses import field
from http import HTTPStatus
from http.client import HTTPException
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import Request

import msgspec

from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.security.tokens import Token, checked_token, lifetime_s
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError

RESPONSE_MAX_BYTES = 1 << 20
# These are the codes of RFC 6749, section 5.2.
_REASONS = re.compile(
    rb"invalid_(request|client|grant|scope)|unauthorized_client|unsupported_grant_type"
)


class _Issued(msgspec.Struct):
    """The response of a token endpoint."""

    access_token: str
    expires_in: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenEndpoint:
    """Gets tokens with OAuth's client credentials. It follows no redirects, which could leak them."""

    url: str
    client_id: str
    secret: str = field(repr=False)
    scope: str = ""
    timeout_s: float
    tls: ssl.SSLContext | None = None

    def __str__(self) -> str:
        return f"the token endpoint {self.url.partition('?')[0]}"

    def issue(self, host: str, now_s: float) -> Token:
        """Ask the endpoint for a token."""
        try:
            # Some endpoints send the lifetime as a string.
            issued = msgspec.json.decode(self._post(), type=_Issued, strict=False)
        except msgspec.DecodeError, UnicodeError:
            raise InvalidRequest(f"{self} did not respond with a token: check its URL") from None
        text = checked_token(issued.access_token, str(self))
        return Token(text, issued.expires_in or lifetime_s(text, now_s))

    def _post(self) -> bytes:
        form = {"grant_type": "client_credentials"} | ({"scope": self.scope} if self.scope else {})
        login = b64encode(f"{self.client_id}:{self.secret}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Accept": "application/json"}
        request = Request(self.url, urlencode(form).encode(), headers)  # noqa: S310  only HTTP(S)
        try:
            try:
                with open_directly(request, timeout_s=self.timeout_s, tls=self.tls) as response:
                    return response.read(RESPONSE_MAX_BYTES)
            except StatusError as error:
                raise self._refusal(error.code, error.body) from None
        except HTTPException:
            raise Unavailable(f"{self} did not respond in HTTP: check its URL") from None
        except OSError as error:
            reason = error.reason if isinstance(error, URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError):
                raise InvalidRequest(
                    f"the certificate of {self} is not trusted ({reason.verify_message}): give its "
                    "CA as https.ca.location"
                ) from None
            raise Unavailable(f"{self} is unreachable: {reason}") from None

    def _refusal(self, status: int, body: bytes) -> WoodpeckerError:
        reason = _REASONS.search(body)
        text = f"{self} answered with status {status}"
        text += f" ({reason[0].decode()})" if reason else ""
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in (
            HTTPStatus.REQUEST_TIMEOUT,
            HTTPStatus.TOO_MANY_REQUESTS,
        ):
            return Unavailable(text)
        return InvalidRequest(f"{text}: check the URL, the client's id and secret, and the scope")
