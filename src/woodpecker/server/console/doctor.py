"""Runs ``woodpecker doctor`` for the console."""

import msgspec

from woodpecker.errors import Unavailable
from woodpecker.server.console.answers import Findings
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.commands import run


async def examine(backend: Backend, _: Asked) -> Findings:
    """Test the store with a few seconds of small writes, which are deleted afterwards"""
    if backend.examining.locked():
        raise Unavailable("a test of the store is already running: try again when it has finished")
    async with backend.examining:
        ran = await run(backend.view, ["doctor", "--output", "json"])
    # This drops the field "needs". The overview has that list, filtered by the visitor's permissions.
    try:
        return msgspec.json.decode(ran.out, type=Findings)
    except msgspec.DecodeError:
        raise Unavailable(ran.said or f"the test exited with code {ran.code}") from None
