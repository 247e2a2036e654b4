"""Normalises store URLs as people type them, and strips credentials from URLs that are shared."""

import os
import re
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote, urlsplit, urlunsplit

from woodpecker.base.host.home import expanded
from woodpecker.base.host.local_paths import scheme_of
from woodpecker.base.text import setting_of
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage.url import parse_store_url

_ONE_SLASH = re.compile(r"([A-Za-z][A-Za-z0-9+.-]+):/(?!/)")
_HOST_PORT = r"(?:[\w.-]+|\[[0-9A-Fa-f:]+\]):\d{4,5}"
_ADDRESSES = re.compile(rf"{_HOST_PORT}(?:,\s*{_HOST_PORT})*")


def is_address(text: str) -> bool:
    """Return whether the text is ``HOST:PORT`` or a list of those, rather than a directory."""
    return _ADDRESSES.fullmatch(text) is not None and not Path(text).is_dir()


def as_url(url: str | os.PathLike[str]) -> str:
    """Normalise a URL, repairing missing slashes. A path becomes a ``file://`` URL.

    Raises: InvalidRequest: it is a network address without a scheme, or a path that is not UTF-8.
    """
    text = os.fspath(url)
    if isinstance(url, str):
        text = setting_of(text) or text
        if is_address(text):
            raise InvalidRequest(
                f"{text} is a network address, but a directory or URL is needed here. A streaming service "
                "is named by WOODPECKER_STREAMING_ADDRESS or wp.streaming.connect(), LogStore nodes by "
                f"wp://{text}, etcd by etcd://{text}, and a directory of that name by ./{text}"
            )
        if found := _ONE_SLASH.match(text):
            slashes = "///" if found[1].lower() == "file" else "//"
            text = f"{found[1]}:{slashes}{text[found.end() :]}"
    if "://" in text:
        return text
    if scheme_of(text) and Path(text).is_dir():
        # Earlier versions took a URL in a ``Path`` for a directory, and that store must still open.
        text = str(Path(text).absolute())
    uri = expanded(text).absolute().as_uri()
    # Earlier versions replaced such bytes, and a store that they made there must still open.
    if (
        unquote(uri) != unquote(uri, errors="surrogateescape")
        and not Path(unquote(urlsplit(uri).path)).exists()
    ):
        raise InvalidRequest(f"the path of {uri} is not UTF-8: choose another directory")
    return uri


def public_store_url(url: str | os.PathLike[str]) -> str:
    """Return a store's URL for others to use, without secrets or a choice of credentials."""
    settings = parse_store_url(as_url(url))
    return replace(settings, access_key_id="", profile="", service_account="").public_url


def public_metadata_url(url: str | None) -> str:
    """Return a metadata URL for others to use, without user, password and client certificate.

    Returns "" for None.
    """
    if url is None:
        return ""
    parts = urlsplit(url)
    shared = [
        option
        for option in parts.query.split("&")
        if option.partition("=")[0] not in {"cert_file", "key_file", ""}
    ]
    if shared != parts.query.split("&") and parts.query and not any("tls=" in o for o in shared):
        shared.append("tls=true")
    return urlunsplit(
        (parts.scheme, parts.netloc.rpartition("@")[2], parts.path, "&".join(shared), "")
    )
