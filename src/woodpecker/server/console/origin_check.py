"""Which requests are let in. Pure.

A browser on this machine may be shown a page of anybody, which asks us things in its user's name. So a request must
come from our own pages, or from no page at all; and the name by which it reached us must be one that no stranger can
point here: an address, or ``localhost``.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from urllib.parse import urlsplit

_OWN_SITES = ("same-origin", "none")


def why_not(method: str, headers: Mapping[str, str]) -> str:
    """Why a request is refused; "": it is let in."""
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
    """Whether nobody but this machine's owner decides where the name leads."""
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    return name == "localhost" or name.endswith(".localhost") or is_address(name)


def is_address(name: str) -> bool:
    """Whether it is an IP address."""
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Whether only this machine reaches what listens there."""
    return host == "localhost" or (is_address(host) and ip_address(host).is_loopback)
