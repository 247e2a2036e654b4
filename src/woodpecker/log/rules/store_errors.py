"""Tells apart the errors of a store: a refusal of this process, a full disk, a mistake in a request."""

import errno
import re

from woodpecker.errors import InvalidRequest

GONE = "was deleted or moved while this process used it: close the store, and open it again"


class StoreRefused(InvalidRequest):
    """A store refuses this process, for example because of its credentials or a policy.

    A program that has opened the store itself must correct that. A server's client cannot, so a
    server reports it as an outage, which its clients retry.
    """


class FeatureMissing(StoreRefused):
    """A store says that it does not implement a request."""


def is_callers_fault(error: BaseException) -> bool:
    """Return whether a server should tell its client that the request is invalid."""
    return isinstance(error, InvalidRequest) and not isinstance(error, StoreRefused)


def is_disk_full(error: BaseException) -> bool:
    """Return whether a local store has raised this error because its disk has no room."""
    cause = error.__cause__
    is_refused = isinstance(cause, OSError) and cause.errno in (errno.ENOSPC, errno.EDQUOT)
    return is_refused or getattr(cause, "sqlite_errorname", "") == "SQLITE_FULL"


def kind_of(error: BaseException) -> str:
    """Return an error's text without its numbers and random names, which differ each time."""
    return re.sub(r"[0-9a-f]*\d[0-9a-f]*", "", str(error))
