"""The messages of the SASL mechanism OAUTHBEARER (RFC 7628)."""

import re

from woodpecker.kafka.wire.tables import Malformed

OAUTHBEARER = "OAUTHBEARER"
# A server refuses a token with this challenge. The client acknowledges it, and then gets the error.
OBJECTION = '{"status":"invalid_token"}'
ACKNOWLEDGEMENT = "\x01"
FIRST_MAX_CHARS = 64 << 10

_FIRST = re.compile(
    r"[ny],(?:a=(?P<authzid>(?:[^\0,=]|=2C|=3D)*))?,\x01"
    r"(?P<pairs>(?:[A-Za-z]+=[ -~\t\r\n]*\x01)*)\x01"
)


def write_first(token: str, extensions: dict[str, str]) -> str:
    """Return the client's first message."""
    pairs = {"auth": f"Bearer {token}", **extensions}
    fields = "".join(f"{name}={value}\x01" for name, value in pairs.items())
    return f"n,,\x01{fields}\x01"


def read_first(text: str) -> tuple[str, str]:
    """Return the token and the authorization id, which is "" if the client gave none.

    Extensions are ignored, as the RFC demands of those that a server does not know.

    Raises: Malformed.
    """
    found = _FIRST.fullmatch(text) if len(text) <= FIRST_MAX_CHARS else None
    if found is None:
        raise Malformed("the first message of OAUTHBEARER does not follow RFC 7628")
    shown = [pair[5:] for pair in found["pairs"].split("\x01") if pair.startswith("auth=")]
    scheme, _, token = shown[0].partition(" ") if len(shown) == 1 else ("", "", "")
    if scheme.lower() != "bearer":
        raise Malformed("the first message of OAUTHBEARER must have one bearer token")
    return token.strip(), (found["authzid"] or "").replace("=2C", ",").replace("=3D", "=")
