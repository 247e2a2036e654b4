"""Pure checks that protect the console from cross-site requests and DNS rebinding.

A browser on this machine may load anybody's page, and that page can send requests in the user's
name. So a request must come from our own pages or from no page at all. Its ``Host`` must also be
one that no stranger can point at this machine: an IP address, ``localhost``, or a name that the
operator has allowed.
"""

import re
from collections.abc import Collection, Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit

from woodpecker.errors import InvalidRequest

_HOST_NAME = re.compile(r"[a-z0-9_-]+(\.[a-z0-9_-]+)*")
_OWN_SITES = ("same-origin", "none")


def why_not(
    method: str, headers: Mapping[str, str], hosts: Collection[str] = (), *, is_tls: bool = False
) -> str:
    """Return why a request is refused, or "" if it is allowed.

    Args:
        hosts: further host names that the operator has allowed, in lower case.
        is_tls: whether the request came over TLS. If not, a proxy may still have terminated TLS.
    """
    host = headers.get("host", "")
    if not _is_ours(host, hosts):
        return (
            f"the host name {host!r} is not allowed: open the console by its IP address or as "
            "localhost, or add the name to --console-hosts"
        )
    origin = headers.get("origin")
    if origin is not None and origin.partition("://")[2] != host:
        return (
            f"requests from the origin {origin!r} are not allowed at {host!r}; "
            "a reverse proxy must pass the Host header on unchanged"
        )
    if is_tls and origin is not None and not origin.startswith("https://"):
        return (
            f"requests from the origin {origin!r} are not allowed: open the console with https://"
        )
    site = headers.get("sec-fetch-site", "none")
    is_visit = method == "GET" and headers.get("sec-fetch-mode") == "navigate"
    if site not in _OWN_SITES and not is_visit:
        return "requests from other sites are not allowed"
    return ""


def parse_hosts(text: str) -> frozenset[str]:
    """Parse the value of ``--console-hosts``. Raises: InvalidRequest."""
    names = frozenset(name.strip().lower() for name in text.split(",")) - {""}
    for name in sorted(names):
        if not _HOST_NAME.fullmatch(name) and not is_address(name):
            raise InvalidRequest(
                f"--console-hosts: {name!r} is not a host name; give names such as "
                "ops.example.com, without a scheme, port, path or wildcard"
            )
    return names


def _is_ours(host: str, hosts: Collection[str]) -> bool:
    """Return whether only the operator controls what the host name resolves to."""
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    return name in hosts or name == "localhost" or name.endswith(".localhost") or is_address(name)


def is_address(name: str) -> bool:
    """Return whether ``name`` is an IP address."""
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
