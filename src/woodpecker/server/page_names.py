"""Hides the names of topics, groups and logs in ``/metrics`` and ``/status`` from strangers.

Probes and many scrapers cannot log in. A name is therefore replaced by a pseudonym and its series
stays, so that alerts still fire for a single topic.
"""

import hmac
import re
from base64 import b64decode

import msgspec

from woodpecker.streaming.meters.board import OTHERS

WRONG_LOGIN = "give a user who may operate and their key, or no name and the cluster's secret"
BASIC = "Basic "

_NAMED_SAMPLE = re.compile(rb'^\w+\{(?:.*,)?(?:topic|log|quota)=".*$', re.MULTILINE)
_LABEL = re.compile(rb'(\w+)="((?:[^"\\]|\\.)*)"')
_NAMING = (
    b"topic",
    b"group",
    b"subscription",
    b"table",
    b"log",
    b"quota",
    b"replica",
    b"replica_node",
)
_PLAIN = frozenset((
    "version", "node", "incarnation", "past", "address", "zone", "pchannel", "log_id", "kind",
    "state", "split_state", "reason", "failure", "waits_for",
))  # fmt: skip


class WrongLogin(Exception):
    """The request has credentials, and they do not show the names."""


def credential_in(shown: str) -> str | None:
    """Return ``USER:KEY`` from an ``Authorization`` header, or None if it has no such login.

    Other schemes count as no login, because scrapers on Kubernetes send their own token to every pod.

    Raises: WrongLogin: the header is malformed.
    """
    if not shown.startswith(BASIC):
        return None
    try:
        return b64decode(shown.removeprefix(BASIC), validate=True).decode()
    except ValueError:
        raise WrongLogin from None


def metrics_without_names(page: bytes, key: bytes) -> bytes:
    """Return a page of metrics with a pseudonym in place of each name."""

    def label(found: re.Match[bytes]) -> bytes:
        if found[1] not in _NAMING:
            return found[0]
        return b'%s="%s"' % (found[1], _pseudonym(found[2].decode(), key).encode())

    return _NAMED_SAMPLE.sub(lambda sample: _LABEL.sub(label, sample[0]), page)


def status_without_names(status: object, key: bytes) -> object:
    """Return a status with a pseudonym for each text, apart from those of known, harmless fields."""

    def hidden(value: object, field: str) -> object:
        if isinstance(value, dict):
            return {name: hidden(inner, name) for name, inner in value.items()}
        if isinstance(value, list | tuple):
            return [hidden(inner, field) for inner in value]
        return _pseudonym(value, key) if isinstance(value, str) and field not in _PLAIN else value

    return hidden(msgspec.to_builtins(status), "")


def _pseudonym(name: str, key: bytes) -> str:
    if name in ("", OTHERS):
        return name
    return f"(hidden-{hmac.digest(key, b'pseudonym ' + name.encode(), 'sha256')[:8].hex()})"
