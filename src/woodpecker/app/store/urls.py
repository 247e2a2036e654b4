"""URLs of stores as people write them, and as others may see them."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from urllib.parse import urlsplit, urlunsplit

from woodpecker.core.text import setting_of
from woodpecker.host.home import expanded
from woodpecker.storage.url import parse_store_url

_ONE_SLASH = re.compile(r"([A-Za-z][A-Za-z0-9+.-]+):/(?!/)")


def as_url(url: str | os.PathLike[str]) -> str:
    """A URL as it was meant; a path as ``file://``."""
    text = os.fspath(url)
    if isinstance(url, str):
        text = setting_of(text) or text
        if found := _ONE_SLASH.match(text):
            slashes = "///" if found[1].lower() == "file" else "//"
            text = f"{found[1]}:{slashes}{text[found.end() :]}"
    if "://" in text:
        return text
    return expanded(text).absolute().as_uri()


def public_store_url(url: str | os.PathLike[str]) -> str:
    """The URL of a store as others can use it: without secrets, and without whose credentials to take."""
    settings = parse_store_url(as_url(url))
    return replace(settings, access_key_id="", profile="", service_account="").public_url


def public_metadata_url(url: str | None) -> str:
    """The URL of a metadata store as others can use it: without user, password and client key; "" for none."""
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
