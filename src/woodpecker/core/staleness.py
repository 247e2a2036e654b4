"""Decides whether a log's data proves that its manifest is an old copy."""

from __future__ import annotations

from woodpecker.errors import StaleMetadata


def stale_error(what: str, *, where: str) -> StaleMetadata:
    """Return the error for old metadata. ``what`` says what was found."""
    return StaleMetadata(
        f"{what}: the metadata is older than the data, because an old copy of it was put in place. "
        "Stop all writers and members, and run `woodpecker repair`",
        where=where,
    )
