"""Placing, renewing and releasing a hold on a log. ``log/rules/holds.py`` has the rule [L33].

A hold is a cursor, so versions that know nothing of holds do not trim past it either.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import AlreadyExists, WoodpeckerError
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats.holds import encode_holders, holders_of
from woodpecker.log.formats.records import Cursor
from woodpecker.log.rules import holds

PATIENCE_S = 10.0

_log = logging.getLogger("woodpecker.backup")


async def is_held(env: Environment, log_id: str) -> bool:
    """Whether somebody holds the log now. Raises: Unavailable."""
    return await held_from(env, log_id) is not None


async def held_from(env: Environment, log_id: str) -> int | None:
    """Return the seq from which somebody holds the log now, or None. Raises: Unavailable."""
    stored = await cursors_of(env).load(log_id, holds.CURSOR)
    is_active = holds.active(holders_of(stored.name, stored.cursor) or {}, _now_ms(env))
    return stored.cursor.position if is_active and stored.cursor else None


@asynccontextmanager
async def holding(env: Environment, name: str, log_id: str) -> AsyncIterator[None]:
    """Hold the log during the block, if this client can write.

    A store that takes no writes is no reason to refuse a copy of it. The copy then goes ahead without a
    hold, and fails if something that it needs is removed first.
    Raises: NotFound, Unavailable: the log cannot be read.
    """
    if env.read_only:
        yield
        return
    manifest = await env.catalog.read(name, log_id=log_id)
    hold = _BackupHold(env, name, log_id, manifest.trim_point)
    scope = Scope(env.runtime)
    try:
        await hold.renew()
        scope.loop(hold.keep_renewing, f"hold on log {name}")
        yield
    finally:
        await scope.close()
        await hold.release()


class _BackupHold:
    """One holder's share in the cursor."""

    def __init__(self, env: Environment, name: str, log_id: str, position: int) -> None:
        self._env = env
        self._name = name
        self._log_id = log_id
        self._position = position
        self._token = env.runtime.token()
        self._cursors = cursors_of(env)

    async def keep_renewing(self) -> None:
        while True:
            await self._env.runtime.sleep_ms(holds.RENEW_MS)
            await self.renew()

    async def renew(self) -> None:
        try:
            async with asyncio.timeout(PATIENCE_S):
                await self._cursors.change(self._log_id, holds.CURSOR, self._renewed)
        except (WoodpeckerError, TimeoutError) as error:
            self._warn("cannot be held, so its copy fails if retention overtakes it", error)

    async def release(self) -> None:
        try:
            async with asyncio.timeout(PATIENCE_S):
                left = await self._cursors.change(self._log_id, holds.CURSOR, self._released)
                if left.cursor is not None and holders_of(left.name, left.cursor) == {}:
                    await self._cursors.delete(self._log_id, left.name, nonce=left.cursor.nonce)
        except (WoodpeckerError, TimeoutError) as error:
            self._warn(f"may stay held for {holds.LASTS_MS // 60_000} more minutes", error)

    def _renewed(self, found: Cursor | None) -> Cursor:
        holders, now_ms = holders_of(holds.CURSOR, found), _now_ms(self._env)
        if found is not None and holders is None:
            raise AlreadyExists(
                f"an ordinary cursor is named {holds.CURSOR!r}; give it another name"
            )
        position = self._position
        if found is not None and holds.active(holders or {}, now_ms):
            position = min(position, found.position)
        data = encode_holders(holds.renewed(holders or {}, self._token, now_ms))
        return Cursor(position=position, data=data)

    def _released(self, found: Cursor | None) -> Cursor | None:
        holders = holders_of(holds.CURSOR, found)
        if found is None or holders is None or self._token not in holders:
            return None
        data = encode_holders(holds.released(holders, self._token, _now_ms(self._env)))
        return Cursor(position=found.position, data=data)

    def _warn(self, what: str, error: Exception) -> None:
        _log.warning("log %s %s: %s", self._name, what, str(error) or "the store does not answer")


def _now_ms(env: Environment) -> int:
    return env.runtime.now_us() // 1000
