"""Settings that name a file or directory: what they are relative to, and which ones are mistakes."""

import logging
import os
import re
from functools import cache
from pathlib import Path

from woodpecker.app.store.urls import is_address
from woodpecker.base.host.local_paths import local_path
from woodpecker.errors import InvalidRequest

PATHS = (
    "store", "metadata", "buffer", "logstore.dir",
    "secret_file", "key_file", "oauth_token_file", "tls_ca", "tls_cert", "tls_key", "streaming.oauth_ca",
    "streaming.oauth_jwks_token_file",
    "schema_registry_ca", "schema_registry_cert", "schema_registry_key",
)  # fmt: skip
_TAKE_URLS = ("store", "metadata", "buffer")
_HOLD_DATA = (*_TAKE_URLS, "logstore.dir")
_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]+:/")
_VARIABLE = re.compile(r"(?:^|/)(\$\{?[A-Za-z_]\w*\}?)")
_COMMENT = re.compile(r"\s#.*")

_log = logging.getLogger("woodpecker.config")


def check_comment(variable: str, text: str) -> None:
    """Refuse a comment that a file of variables left in a value. Raises: InvalidRequest."""
    found = _COMMENT.search(text)
    if found is not None and not _exists(text):
        raise InvalidRequest(
            f"{variable} ends in {found[0].strip()!r}, which looks like a comment: put it on a line "
            "of its own, or create the directory first if that is really its name"
        )


def check_expanded(name: str, text: str, source: str) -> None:
    """Refuse a path like ``$HOME/logs``, which no shell has expanded. Raises: InvalidRequest."""
    path = text.removeprefix("file://")
    # Passwords may contain a dollar sign, and Azure has containers such as $root.
    found = None if _URL.match(path) else _VARIABLE.search(path)
    if found is not None and not _exists(path):
        raise InvalidRequest(
            f"{source}: {name} contains {found[1]}, but variables are not expanded here: write the "
            "path in full, or begin it with ~/"
        )


def check_local(name: str, text: str, source: str) -> None:
    """Refuse a URL in a setting that takes only a local path. Raises: InvalidRequest."""
    if name not in _TAKE_URLS:
        local_path(text, f"{source}: {name}")


def beside(file: Path, text: str) -> str:
    """Resolve a relative path in a settings file against the directory of that file."""
    is_relative = not (_URL.match(text) or text.startswith(("/", "~")) or is_address(text))
    return str(file.parent / text) if is_relative else text


def check_unambiguous(file: Path, name: str, text: str, cwd: Path) -> None:
    """Refuse a relative path that names other data in the working directory. Raises: InvalidRequest.

    Early versions put the data there, and a guess could select the wrong store.
    """
    earlier, meant = cwd / text, beside(file, text)
    if (
        name not in _HOLD_DATA
        or meant == text
        or os.path.realpath(earlier) == os.path.realpath(meant)
    ):
        return
    if _exists(earlier / "objects" if name == "store" else earlier):
        raise InvalidRequest(
            f"{file}: {name} = {text!r} means {meant}, but {earlier} exists too: write the path in full"
        )


def _exists(path: str | Path) -> bool:
    return os.path.exists(os.path.expanduser(path))  # noqa: PTH110, PTH111  these never raise


@cache
def warn_once(text: str) -> None:
    """Log a warning only once, because a command may load its settings several times."""
    _log.warning("%s", text)
