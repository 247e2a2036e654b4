"""``woodpecker doctor`` for the pages."""

from __future__ import annotations

import msgspec

from woodpecker.errors import Unavailable
from woodpecker.server.console.answers import Findings
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.commands import run


async def examine(backend: Backend, _: Asked) -> Findings:
    """Try the store: some seconds of small writes, which are removed again"""
    if backend.examining.locked():
        raise Unavailable("the store is being tried now: wait for that")
    async with backend.examining:
        ran = await run(backend.view, ["doctor", "--output", "json"])
    try:
        return msgspec.json.decode(ran.out, type=Findings)
    except msgspec.DecodeError:
        raise Unavailable(ran.said or f"it ended with {ran.code}") from None
