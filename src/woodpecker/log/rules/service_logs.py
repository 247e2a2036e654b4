"""Protects the logs that hold the streaming service's channels, which look like any other log.

The service claims each of them. A client of the log API must not trim or delete one, because that
would destroy all of its channels.

[C1200] The same goes for a channel's *hidden* log, which has the snapshots of its replicas, and for
that log's cursors and objects.
"""

import re

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.manifest import Claim, Manifest

STREAMING = "streaming service"
_NAME = re.compile(r"stream\.[ps][0-9]+")
HIDDEN_PREFIX = "stream.s"


def may_be_used(name: str) -> bool:
    """Whether a service may be using a log with this name. Only its manifest can confirm that."""
    return _NAME.fullmatch(name) is not None


def may_be_hidden(name: str) -> bool:
    """Whether a channel's hidden log can have this name."""
    return name.startswith(HIDDEN_PREFIX) and may_be_used(name)


def is_hidden(manifest: Manifest) -> bool:
    """Whether the service keeps the snapshots of a channel in the log."""
    return manifest.claim is not None and may_be_hidden(manifest.name)


def service_of(manifest: Manifest) -> str | None:
    """The service that keeps its data in the log, or None."""
    return STREAMING if manifest.claim is not None and may_be_used(manifest.name) else None


def check_free(manifest: Manifest, *, by: Claim | None = None) -> None:
    """Check that ``by`` may remove the log's data. Raises: InvalidRequest: a service uses it."""
    service = service_of(manifest)
    if is_hidden(manifest) and by != manifest.claim:
        raise InvalidRequest(
            f"log {manifest.name!r} has the snapshots of a channel's replicas, which are the only copy "
            "of what that channel has trimmed: nothing was changed; `woodpecker replica delete` and "
            "`channel delete` free up space"
        )
    if service is not None and by != manifest.claim:
        raise InvalidRequest(
            f"log {manifest.name!r} is in use by the {service} of this store, which keeps channels in it: nothing was "
            "changed; `woodpecker channel trim` and `channel delete` free up space"
        )
