"""Keeps a registry that lags from deciding that a message cannot be decoded."""

import logging

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.tables.schemas.decoder import Decoder

PATIENCE_MS = 20_000.0
# Damaged messages can name any number of schemas, which must not flood the registry.
PAUSE_FOR_EACH_MS = 20.0
MOST_REMEMBERED = 10_000

_log = logging.getLogger("woodpecker.iceberg")


class LateSchemas:
    """Asks again for the schemas that the rows of a commit have lacked."""

    def __init__(self, runtime: Runtime, decoder: Decoder, table: str) -> None:
        self._runtime = runtime
        self._decoder = decoder
        self._table = table
        self._given_up: set[int] = set()

    async def have_arrived(self) -> bool:
        """Return whether the registry now has one of them. Raises: Unavailable, InvalidRequest.

        A schema is waited for the first time that it is missing, and later asked for only once.
        """
        missing = self._decoder.missing()
        new = missing - self._given_up
        backoff = Backoff(self._runtime, first_ms=250.0, timeout_ms=PATIENCE_MS if new else 0.0)
        while True:
            is_last = backoff.is_overdue()
            if await self._decoder.ask_again():
                return True
            if is_last:
                break
            await backoff.pause()
            await self._runtime.sleep_ms(min(PAUSE_FOR_EACH_MS * len(missing), PATIENCE_MS))
        if new:
            _log.warning(
                "table %s: the registry lacks schema %d, so what needs it is stored undecoded",
                self._table, min(new),
            )  # fmt: skip
        self._given_up = self._given_up | new if len(self._given_up) < MOST_REMEMBERED else missing
        self._decoder.forget_failures()
        return False
