"""Rids a node's files of all blocks whose segments are sealed or trimmed, on request.

Such blocks otherwise stay until their file is full and old, and then in a spare file.
"""

from collections.abc import Awaitable, Callable

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import WoodpeckerError
from woodpecker.log.journal.upkeep import JournalUpkeep


class Scrubbing:
    """Runs one scrub at a time, and remembers the token of the last that has finished.

    Attributes:
        count: the number of finished scrubs.
    """

    def __init__(self, upkeep: JournalUpkeep, scope: Scope) -> None:
        self.count = 0
        self._upkeep = upkeep
        self._scope = scope
        self._is_running = False
        self._finished = self._failure = ""

    def obstacle(self, token: str, release: Callable[[], Awaitable[None]]) -> str:
        """Begin a scrub unless one runs, and return "" once that of this token has finished.

        Args:
            release: drops the copies that no manifest needs.
        """
        if token == self._finished:
            return ""
        if not self._is_running:
            self._is_running = True
            self._scope.background(self._run(token, release), "scrub the journal")
        return self._failure or self._upkeep.replacing_obstacle()

    async def _run(self, token: str, release: Callable[[], Awaitable[None]]) -> None:
        try:
            await release()
            self._failure = ""
            await self._upkeep.replace_files()
            self._finished, self.count = token, self.count + 1
        except WoodpeckerError as error:
            self._failure = f"cannot learn which blocks are still needed: {error}"
        finally:
            self._is_running = False
