"""Places, lists and lifts the holds on logs. ``log/rules/recovery_holds.py`` has the rules.

A hold is a cursor or a field of the manifest. A record under ``meta/holds/`` is written before it,
only so that ``status`` need not read every log.
"""

import shlex
from collections.abc import Collection, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.log.cursor import cursors_of
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, notes
from woodpecker.log.formats.records import Cursor
from woodpecker.log.integrity.noting import are_all_journals_noted, noted_journals
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.metadata.serials import clear_serial, raise_serial, serial_in
from woodpecker.log.rules.commands import RepairLog
from woodpecker.log.rules.manifest import Manifest, Member
from woodpecker.log.rules.membership import NodeRecord
from woodpecker.log.rules.recovery_holds import (
    CURSOR,
    RecoveryHold,
    expected_journals,
    is_retired,
    missing_journals,
)

LOGS_AT_ONCE = 16
COUNT_ADVICE = (
    "Start all members or LogStore nodes with their --dir, and repair again with --journals COUNT, "
    "where COUNT is how many the store had, or 0 if it had none"
)


class JournalsMissing(Unavailable):
    """A log cannot be repaired before more journals have answered."""


class Journals:
    """The journals that a repair knows of.

    Attributes:
        count: how many the store had, if the operator has said so.
    """

    def __init__(
        self,
        env: Environment,
        noted: list[Member],
        records: list[NodeRecord],
        *,
        are_all_noted: bool,
        count: int | None,
    ) -> None:
        self._env = env
        self._records = records
        self.expected = expected_journals(noted, records)
        self.are_all_noted = are_all_noted
        self.count = count

    @classmethod
    async def load(cls, env: Environment, count: int | None = None) -> Journals:
        """Read the notes and the records. Raises: InvalidRequest: ``count`` is too low."""
        are_all_noted, noted = await are_all_journals_noted(env), await noted_journals(env)
        records = [node.record for node in await NodeRecords(env.catalog.store, env.runtime).all()]
        known = {journal.node for journal in expected_journals(noted, records)}
        known -= {record.node for record in records if is_retired(record)}
        if count is not None and count < len(known):
            raise InvalidRequest(
                f"--journals must be at least {len(known)}, because the store has the journals of "
                f"{', '.join(sorted(known))}. Also count those that are stopped or lost"
            )
        return cls(env, noted, records, are_all_noted=are_all_noted, count=count)

    @property
    def are_counted(self) -> bool:
        """Whether the bucket or the operator says how many there are."""
        return self.are_all_noted or self.count is not None

    def missing(
        self, log: Manifest, answered: Collection[str], *, has_used: bool, is_old: bool = True
    ) -> str:
        """Name those that may hide entries of a log, or return "".

        Args:
            has_used: the log is known to have had mode ``quorum``.
            is_old: the metadata may lack journals.
        """
        expected = self.expected if log.awaited is None else log.awaited
        # One that has only just registered may not have been asked.
        silent = {record.node for record in self._records if not is_retired(record)} - set(answered)
        return missing_journals(
            expected,
            self._records,
            silent,
            replicas=log.options.replicas if has_used else 0,
            are_all_noted=self.are_all_noted or not is_old,
            count=self.count,
        )

    async def close_log(self, catalog: Catalog, stored: Manifest | None, log: Manifest) -> None:
        """Store the old manifest or the note of a log in a form that everybody refuses [C582]."""
        await _announce(self._env, log.name)
        closed = replace(log, awaited=self.expected, token=self._env.runtime.token())
        if closed.open_segment is None:
            # A note has no segments, so a trim within the first one lies beyond its end.
            closed = replace(closed, trim_point=min(closed.trim_point, closed.next_seq))
        await catalog.change(log.name, RepairLog(stale=stored, manifest=closed))

    async def give_up(self) -> None:
        """Delete the notes of those that have not returned, so that no later repair waits for them."""
        registered = {record.node for record in self._records}
        if gone := [
            notes.journal(member) for member in self.expected if member.node not in registered
        ]:
            await self._env.adapters.objects("").delete(gone)


async def pause_retention(env: Environment, log: Manifest) -> None:
    """Keep a log's retention, if it has one, from deleting anything [C581]."""
    if _retention(log) and not (log.deleting or log.is_tombstone):
        await _announce(env, log.name)
        await cursors_of(env).change(log.log_id, CURSOR, lambda _: Cursor(position=log.trim_point))


async def resume_retention(env: Environment, patterns: Sequence[str]) -> list[str]:
    """Lift that hold from the logs that match a pattern, and return their names.

    Raises: NotFound: a pattern matches no log, and nothing was changed. StaleMetadata, Unavailable.
    """
    names, chosen = await env.catalog.names(), set[str]()
    for pattern in patterns:
        if not (found := [name for name in names if fnmatchcase(name, pattern)]):
            raise NotFound(f"no log matches {pattern!r}: `woodpecker status` lists those on hold")
        chosen.update(found)

    async def resume(name: str) -> str:
        is_lifted = await cursors_of(env).delete((await env.catalog.read(name)).log_id, CURSOR)
        await clear_serial(env.catalog.store, env.runtime, keys.HOLDS + name)
        return name if is_lifted else ""

    return list(filter(None, await in_pool(resume, sorted(chosen), LOGS_AT_ONCE)))


async def holds_on_logs(env: Environment) -> list[RecoveryHold]:
    """Return the holds on all logs. Raises: Unavailable, Corrupt."""
    found = await in_pool(partial(_hold_on, env), await _announced(env), LOGS_AT_ONCE)
    return [hold for hold in found if hold is not None]


async def clear_lifted(env: Environment) -> None:
    """Remove the records of the logs that are no longer on hold."""
    for name in await _announced(env):
        if await _hold_on(env, name) is None:
            await clear_serial(env.catalog.store, env.runtime, keys.HOLDS + name)


async def _announce(env: Environment, name: str) -> None:
    await raise_serial(env.catalog.store, env.runtime, keys.HOLDS + name, 1)


async def _announced(env: Environment) -> list[str]:
    found, start_after = list[str](), ""
    while page := await env.catalog.store.list(keys.HOLDS, start_after=start_after):
        found += [record.key for record in page if serial_in(record).number]
        start_after = page[-1].key
    return [key.removeprefix(keys.HOLDS) for key in found]


async def _hold_on(env: Environment, name: str) -> RecoveryHold | None:
    log = (await env.catalog.load_unchecked(name)).manifest
    if log is None or log.deleting or log.is_tombstone:
        return None
    if log.awaits_journals and not await are_all_journals_noted(env):
        text = (
            f"Log {name!r} is closed until its journals have answered, and an older version did "
            f"not note them. {COUNT_ADVICE}. If their disks are lost, add --accept-loss."
        )
        command = "woodpecker repair --yes --journals COUNT"
        return RecoveryHold(kind="journals", log=name, text=text, command=command)
    if log.awaits_journals:
        who = ", ".join(sorted({member.node for member in log.awaited or ()}))
        text = (
            f"Log {name!r} is closed until its journals have answered. Start "
            f"{who or 'all members or LogStore nodes'} with their --dir, and repair again. If "
            "their disks are lost, or there were none, add --accept-loss."
        )
        return RecoveryHold(kind="journals", log=name, text=text, command="woodpecker repair --yes")
    if (await cursors_of(env).load(log.log_id, CURSOR)).cursor is None:
        return None
    text = (
        f"The retention of log {name!r} ({_retention(log) or 'none'}) is paused after a repair. "
        "Check it and the log's cursors, and then resume it."
    )
    command = f"woodpecker repair --resume-retention {shlex.quote(name)}"
    return RecoveryHold(kind="retention", log=name, text=text, command=command)


def _retention(log: Manifest) -> str:
    limits = (log.options.retention_age_s, "s"), (log.options.retention_bytes, "bytes")
    return ", ".join(f"{value} {unit}" for value, unit in limits if value is not None)
