"""Tells a store's refusal of this process from a mistake in a request."""

from __future__ import annotations

from woodpecker.errors import InvalidRequest


class StoreRefused(InvalidRequest):
    """A store refuses this process, for example because of its credentials or a policy.

    A program that has opened the store itself must correct that. A server's client cannot, so a
    server reports it as an outage, which its clients retry.
    """


def is_callers_fault(error: BaseException) -> bool:
    """Return whether a server should tell its client that the request is invalid."""
    return isinstance(error, InvalidRequest) and not isinstance(error, StoreRefused)
