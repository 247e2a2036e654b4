"""Pure checks that protect the console from cross-site requests and DNS rebinding.

A browser on this machine may load anybody's page, and that page can send requests in the user's
name. So a request must come from our own pages or from no page at all. Its ``Host`` must also be
one that no stranger can point at this machine: an IP address or ``localhost``.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit

_OWN_SITES = ("same-origin", "none")


def why_not(method: str, headers: Mapping[str, str]) -> str:
    """Return why a request is refused, or "" if it is allowed."""
    host = headers.get("host", "")
    if not _is_ours(host):
        return (
            f"the console is reached by an address or localhost, not as {host!r}: a page of somebody else "
            "could point that name here"
        )
    origin = headers.get("origin")
    if origin is not None and urlsplit(origin).netloc != host:
        return f"a page of {origin!r} has no business here"
    site = headers.get("sec-fetch-site", "none")
    is_visit = method == "GET" and headers.get("sec-fetch-mode") == "navigate"
    if site not in _OWN_SITES and not is_visit:
        return "a page of somebody else has no business here"
    return ""


def _is_ours(host: str) -> bool:
    """Return whether only this machine's owner controls what the host name resolves to."""
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    return name == "localhost" or name.endswith(".localhost") or is_address(name)


def is_address(name: str) -> bool:
    """Return whether ``name`` is an IP address."""
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Return whether a listener on ``host`` is reachable from this machine only."""
    return host == "localhost" or (is_address(host) and ip_address(host).is_loopback)
