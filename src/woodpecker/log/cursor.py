"""Cursors are named positions that are stored with a log and hold back its retention.

[L30] To create a cursor or move it back, the client first writes it, and then reads the manifest to
see whether retention intends to trim past it. Retention first publishes its intention, and then
reads the cursors. So at least one of the two sees the other. A move back also checks the manifest
before the write, so that nobody relies on a position that is about to be reverted.
"""

from dataclasses import replace
from functools import partial

from woodpecker.errors import (
    Conflict,
    Fenced,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    OutOfRange,
    Unavailable,
)
from woodpecker.log.environment import Environment
from woodpecker.log.formats import records
from woodpecker.log.formats.holds import holders_of
from woodpecker.log.metadata.cursors import Cursors, StoredCursor
from woodpecker.log.objects import LogObjects
from woodpecker.log.read.reader_start import tail
from woodpecker.log.replicas.guests import owner_of
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import check_free, may_be_hidden

CREATE_TRIES = 8


class Cursor:
    """A named position in a log that is kept in the store, as returned by ``Log.cursor``.

    Retention does not remove the entries at or after a cursor. Many tasks and processes may commit
    the same cursor, and the last commit wins. Use ``attach`` to give it a single owner.

    Attributes:
        name: The name of the cursor within its log.
    """

    def __init__(self, env: Environment, log: str, log_id: str, stored: StoredCursor) -> None:
        assert stored.cursor is not None
        self._env = env
        self._log = log
        self._log_id = log_id
        self._cursors = cursors_of(env)
        self._known_tail = stored.cursor.position
        self._generation = stored.cursor.generation
        self._cursor = stored.cursor
        self.name = stored.name

    @property
    def position(self) -> int:
        """The next seq to read, as this handle last loaded or committed it."""
        return self._cursor.position

    @property
    def data(self) -> bytes:
        """The bytes that were committed with the position."""
        return self._cursor.data

    @property
    def generation(self) -> int:
        """The number of times that the cursor has been attached, as far as this handle knows."""
        return self._generation

    def __repr__(self) -> str:
        return f"<Cursor {self.name!r} of log {self._log!r} at {self.position}>"

    async def commit(
        self, position: int, *, data: bytes | None = None, expect: bytes | None = None
    ) -> None:
        """Durably record that all entries below ``position`` have been processed.

        If the call is cancelled, the position may still be stored. If the cancelled call was moving
        the cursor back, the cursor may end up pointing to entries that were trimmed in the
        meantime.

        Args:
            position: The next seq to read. It may be lower than before, to read entries again.
            data: Up to 64 KiB to store atomically with the position. None keeps the stored data.
            expect: Commit only if the stored data equals these bytes.
        Raises:
            Conflict: The stored data differs from ``expect``. Call ``refresh`` to load it.
            InvalidRequest: The position is beyond the tail, or the data is too large.
            NotFound: The cursor or the log was deleted.
            Fenced: Another consumer has called ``attach`` on the cursor since this handle was
                opened.
            OutOfRange: The position was trimmed or is about to be. The cursor is unchanged.
            OutcomeUnknown, Unavailable: The store did not answer. It is safe to repeat the call.
        """
        await _check_not_hidden(self._env, self._log, self._log_id)
        await self._check_position(position)
        before, may_go_back = self._cursor, False

        def decide(found: records.Cursor | None) -> records.Cursor:
            nonlocal before
            before = self._mine(found)
            if expect is not None and before.data != expect:
                raise Conflict(
                    f"cursor {self.name!r} of log {self._log!r} was committed with other data meanwhile; "
                    "refresh it"
                )
            if position < before.position and not may_go_back:
                raise _GoesBackError
            kept = before.data if data is None else data
            return replace(before, position=position, data=kept)

        try:
            written = await self._cursors.change(self._log_id, self.name, decide)
        except _GoesBackError:
            await _check_kept(self._env, self._log, self._log_id, self.name, position)
            may_go_back = True
            written = await self._cursors.change(self._log_id, self.name, decide)
        if position < before.position:
            try:
                await self._check_kept(written, before)
            except Unavailable as error:
                raise OutcomeUnknown(
                    f"cursor {self.name!r} of log {self._log!r} was moved back, but it is not known "
                    f"whether seq {position} is still kept; commit it again: {error}"
                ) from error
        assert written.cursor is not None
        self._cursor = written.cursor

    async def attach(self, *, data: bytes | None = None) -> None:
        """Take ownership of the cursor, so that commits by older handles raise ``Fenced``.

        Args:
            data: Bytes to store in the same step. None keeps the stored data.
        """
        await _check_not_hidden(self._env, self._log, self._log_id)

        def decide(found: records.Cursor | None) -> records.Cursor:
            if found is None:
                raise self._gone()
            kept = found.data if data is None else data
            return replace(found, generation=found.generation + 1, data=kept)

        written = await self._cursors.change(self._log_id, self.name, decide)
        assert written.cursor is not None
        self._cursor, self._generation = written.cursor, written.cursor.generation

    async def refresh(self) -> None:
        """Load the position and the data from the store again.

        Raises:
            NotFound: The cursor was deleted.
            Fenced: Another consumer has attached to the cursor.
            Unavailable: The store is unreachable.
        """
        stored = await self._cursors.load(self._log_id, self.name)
        self._cursor = self._mine(stored.cursor)

    async def delete(self, *, force: bool = False) -> None:
        """Delete the cursor if it exists, so that it stops holding back retention.

        Args:
            force: Delete the cursor of a replica, together with its snapshots in this log. They may
                be the only copy of the state that trimmed entries or messages have built.
        Raises:
            InvalidRequest: It is a replica's cursor, or belongs to the streaming service.
        """
        await _check_not_hidden(self._env, self._log, self._log_id)
        owner = await owner_of(self._env, self._log, self.name, self.data)
        if owner is not None and owner.removal and not force:
            raise InvalidRequest(
                f"cursor {self.name} stands for the snapshots of {owner.name}, which may be the only "
                f"copy of what was trimmed. If the replica is no longer used, {owner.removal}. To "
                "delete them all the same, add --force (force=True)"
            )
        await self._cursors.delete(self._log_id, self.name)
        if owner is not None:
            objects = LogObjects(self._env, self._log, self._log_id)
            await objects.delete(*(part.name for part in await objects.list(owner.prefix)))

    def _mine(self, found: records.Cursor | None) -> records.Cursor:
        if found is None:
            raise self._gone()
        if found.generation != self._generation:
            raise Fenced(
                f"cursor {self.name!r} of log {self._log!r} was attached by another consumer "
                f"(generation {found.generation}, this handle has {self._generation})",
                outcome="not_written",
            )
        return found

    def _gone(self) -> NotFound:
        return NotFound(f"log {self._log!r} has no cursor {self.name!r} any more: create it again")

    async def _check_position(self, position: int) -> None:
        if isinstance(position, bool) or not isinstance(position, int) or position < 0:
            raise InvalidRequest(
                f"a cursor's position must be a seq of 0 or more, not {position!r}"
            )
        if position > self._known_tail:
            self._known_tail = await tail(self._env, self._log, self._log_id)
        if position > self._known_tail:
            raise InvalidRequest(
                f"cursor {self.name!r}: seq {position} is beyond the tail ({self._known_tail}) of log "
                f"{self._log!r}: commit only what was read"
            )

    async def _check_kept(self, written: StoredCursor, before: records.Cursor) -> None:
        assert written.cursor is not None
        position = written.cursor.position
        try:
            await _check_kept(self._env, self._log, self._log_id, self.name, position)
        except OutOfRange as error:
            await self._cursors.restore(self._log_id, written, before, earliest=error.earliest or 0)
            raise
        except NotFound:
            await self._cursors.restore(self._log_id, written, before)
            raise


class _GoesBackError(Exception):
    """The commit would move the cursor below its stored position."""


def cursors_of(env: Environment) -> Cursors:
    """The cursor records of this client's store."""
    return Cursors(env.catalog.store, env.runtime, read_only=env.read_only)


async def open_cursor(
    env: Environment, log: str, log_id: str, name: str, *, start: int | str = "earliest"
) -> Cursor:
    """Open the cursor ``name``, and create it at ``start`` if it does not exist.

    Args:
        start: a seq, "earliest" or "latest". It is ignored if the cursor exists.
    Raises:
        InvalidRequest: bad name or start. OutOfRange: below what is kept, or beyond the tail.
        NotFound: the log is gone. OutcomeUnknown, Unavailable.
    """
    check_name(name, "cursor")
    cursors = cursors_of(env)
    stored = await cursors.load(log_id, name)
    if stored.cursor is not None:
        return Cursor(env, log, log_id, stored)
    await _check_not_hidden(env, log, log_id)
    position = await _start_position(env, log, log_id, start)
    for attempt in range(1, CREATE_TRIES + 1):
        stored = await cursors.change(log_id, name, partial(_created, position, stored.cursor))
        if not stored.is_written:
            break  # another client wrote it first, and does the check below
        try:
            await _check_kept(env, log, log_id, name, position)
        except NotFound:
            await cursors.restore(log_id, stored, None)
            raise
        except OutOfRange as error:
            if start != "earliest" or attempt == CREATE_TRIES:
                await cursors.restore(log_id, stored, None)
                raise
            # The log was trimmed meanwhile. The cursor moves to its new start without being removed,
            # because a delayed first write could otherwise create it again at the old one.
            position = error.earliest or 0
        else:
            break
    return Cursor(env, log, log_id, stored)


async def find_cursor(env: Environment, log: str, log_id: str, name: str) -> Cursor:
    """An existing cursor. Raises: NotFound, InvalidRequest, Unavailable."""
    stored = await cursors_of(env).load(log_id, name)
    if stored.cursor is None:
        raise NotFound(f"log {log!r} has no cursor {name!r}")
    return Cursor(env, log, log_id, stored)


async def list_cursors(env: Environment, log: str, log_id: str) -> list[Cursor]:
    """All cursors of a log, by name. Raises: Unavailable."""
    return [Cursor(env, log, log_id, stored) for stored in await ordinary_cursors(env, log_id)]


async def ordinary_cursors(env: Environment, log_id: str) -> list[StoredCursor]:
    """The records of all cursors except the one that carries holds. Raises: Unavailable."""
    found = cursors_of(env).all(log_id)
    return [stored async for stored in found if holders_of(stored.name, stored.cursor) is None]


async def _check_not_hidden(env: Environment, log: str, log_id: str) -> None:
    """Raise InvalidRequest if the cursors are the records of a channel's replicas [C1200]."""
    if may_be_hidden(log):
        check_free(await env.catalog.read(log, log_id=log_id))


def _created(
    position: int, overtaken: records.Cursor | None, found: records.Cursor | None
) -> records.Cursor | None:
    """Return a new cursor, unless there is one besides the caller's own that a trim has overtaken."""
    is_free = found is None or (overtaken is not None and found.nonce == overtaken.nonce)
    return records.Cursor(position=position) if is_free else None


async def _start_position(env: Environment, log: str, log_id: str, start: int | str) -> int:
    if start == "latest":
        return await tail(env, log, log_id)
    manifest = await env.catalog.read(log, log_id=log_id)
    if start == "earliest":
        return _earliest(manifest)
    if isinstance(start, bool) or not isinstance(start, int) or start < 0:
        raise InvalidRequest(f'a cursor starts at a seq, "earliest" or "latest", not {start!r}')
    if start > manifest.next_seq:
        end = await tail(env, log, log_id)
        if start > end:
            raise OutOfRange(f"log {log!r}: seq {start} is beyond the tail ({end})", tail=end)
    return start


async def _check_kept(env: Environment, log: str, log_id: str, name: str, position: int) -> None:
    """Check that ``position`` is neither trimmed nor about to be. Raises: OutOfRange, NotFound."""
    manifest = await env.catalog.read(log, log_id=log_id)
    earliest = _earliest(manifest)
    if position < earliest:
        raise OutOfRange(
            f"log {log!r}: seq {position} is trimmed, or about to be: the earliest "
            f"place for cursor {name!r} is {earliest}",
            earliest=earliest,
        )


def _earliest(manifest: Manifest) -> int:
    return max(manifest.trim_point, manifest.trim_pending or 0)
