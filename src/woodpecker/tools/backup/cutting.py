"""A backup's part in its cut. ``streaming/core/backup/cut.py`` has the rules."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError
from woodpecker.log.cursor import ordinary_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.read.reader_start import find_acknowledged_tail
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.cut import CutRecord, CutState, as_at_cut, moved
from woodpecker.streaming.core.features import SUBSCRIPTIONS_IN_LOG
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.cuts import wait_for_cut
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools.backup.ends import TAILS_AT_ONCE, CopyPlan
from woodpecker.tools.backup.records import Values, all_of, contents_of, one_of, read_values

TURN_MS = 20_000  # for another backup to finish its cut
ANSWER_MS = 45_000
LEAVE_S = 5.0
TRY_AGAIN = "Back up again once that has changed"
NEEDS_WRITE_ACCESS = "Give the backup write access to the store, or stop the service first"
# The coordinator does not write these, so it cannot keep their earlier values [C226].
OTHERS_WRITE = (codec.ACCESS.path, codec.FEATURES.path, codec.LAYOUT.path)


@dataclass(frozen=True, slots=True)
class Cut:
    """The end of each log by its name, and the service's records at that moment."""

    ends: Mapping[str, int]
    values: Values


class NoCut(Exception):
    """Says why there is no cut. Unless it is final, another try may succeed."""

    def __init__(self, reason: str, *, is_final: bool = False, advice: str = TRY_AGAIN) -> None:
        super().__init__(reason)
        self.advice = advice
        self.is_final = is_final


async def find_cut(env: Environment, before: Values, first: Mapping[str, CopyPlan]) -> Cut:
    """Return a cut of the service.

    Args:
        before: the records, which were read before the logs were held.
        first: the tails of the held logs, by name.

    Raises: NoCut; the errors of reading the store.
    """
    records = StreamRecords(env.catalog.store, env.runtime)
    if await _have_stood_still(env, before, first):
        after = await read_values(records, before)
        if not moved(contents_of(before), contents_of(after)):
            return Cut({name: plan.end for name, plan in first.items()}, after)
    _check_possible(env, before)
    cut = await _ask_coordinator(env, records, before)
    if cut.ends.keys() != {record.log for record in all_of(before, codec.PCHANNELS)}:
        raise NoCut("logs were being added")
    return cut


async def _have_stood_still(
    env: Environment, values: Values, first: Mapping[str, CopyPlan]
) -> bool:
    """Read the second round of tails, and return whether it confirms the first [C223]."""
    has_cursors = _has_cursors(values)

    async def is_unchanged(plan: CopyPlan) -> bool:
        manifest = plan.snapshot.manifest
        tail, is_certain = await find_acknowledged_tail(env, manifest.name, manifest.log_id)
        if not is_certain:
            text = f"log {manifest.name!r} has lost its leader or too many replicas"
            raise NoCut(text, is_final=True)
        if has_cursors and await ordinary_cursors(env, manifest.log_id) != plan.snapshot.cursors:
            return False
        # Every end of a single log is a cut.
        return tail == plan.end or len(first) == 1

    return all(await in_pool(is_unchanged, list(first.values()), TAILS_AT_ONCE))


def _has_cursors(values: Values) -> bool:
    """Return whether subscriptions are stored beside the logs, where no pause reaches them."""
    return (one_of(values, codec.FEATURES) or Features()).level < SUBSCRIPTIONS_IN_LOG


def _check_possible(env: Environment, values: Values) -> None:
    if env.read_only:
        text = "the service is busy, and the backup may not write to the store"
        raise NoCut(text, is_final=True, advice=NEEDS_WRITE_ACCESS)
    coordinator = one_of(values, codec.COORDINATOR)
    if coordinator is None or not coordinator.holder:
        raise NoCut("the service has no coordinator")
    if _has_cursors(values):
        text = "the store's feature level is too low; `woodpecker cluster upgrade` raises it"
        raise NoCut(text, is_final=True)


async def _ask_coordinator(env: Environment, records: StreamRecords, before: Values) -> Cut:
    request = _Request(env, records)
    try:
        made = await request.begin()
        later = await read_values(records, before)
        done = await request.end(made)
    finally:
        await request.leave()
    coordinator = (await records.load(codec.COORDINATOR)).record
    if coordinator is None or coordinator.epoch != done.epoch:
        raise NoCut("the coordinator has changed")
    if any(before.get(key) != later.get(key) for key in OTHERS_WRITE):
        raise NoCut("users, permissions or logs were being changed")
    values = as_at_cut(later, done.earlier)
    pchannels = all_of(values, codec.PCHANNELS)
    if any(pchannel.name not in done.ends for pchannel in pchannels):
        raise NoCut("logs were being added")
    return Cut({pchannel.log: done.ends[pchannel.name] for pchannel in pchannels}, values)


class _Request:
    """The steps that a backup writes into the record of the cut."""

    def __init__(self, env: Environment, records: StreamRecords) -> None:
        self._runtime = env.runtime
        self._records = records
        self._token = env.runtime.token()

    async def begin(self) -> CutRecord:
        """Ask for the ends. The request of a backup that seems to be dead is overwritten."""
        await wait_for_cut(
            self._records, self._runtime, lambda record: record.state is CutState.IDLE, TURN_MS
        )
        wanted = CutRecord(state=CutState.WANTED, token=self._token)
        try:
            await self._records.change(
                codec.CUT, lambda found: found if found and self._is_mine(found) else wanted
            )
        except WoodpeckerError as error:
            text = f"the backup cannot write to the store: {error}"
            raise NoCut(text, is_final=True, advice=NEEDS_WRITE_ACCESS) from error
        return await self._answer_to(wanted)

    async def end(self, made: CutRecord) -> CutRecord:
        """Ask for the earlier values of the records."""
        read = replace(made, state=CutState.READ)
        await self._records.change(
            codec.CUT, lambda found: read if found is None or found == made else found
        )
        return await self._answer_to(read)

    async def leave(self) -> None:
        """Free the record. If that fails, the next backup only waits a little longer."""
        idle = CutRecord(state=CutState.IDLE)
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                await self._records.change(
                    codec.CUT, lambda found: found if found and not self._is_mine(found) else idle
                )

    async def _answer_to(self, asked: CutRecord) -> CutRecord:
        seen = await wait_for_cut(
            self._records, self._runtime, lambda record: record != asked, ANSWER_MS
        )
        if seen.record is None or not self._is_mine(seen.record):
            raise NoCut("another backup was running")
        if seen.record == asked:
            raise NoCut("the coordinator did not answer")
        if seen.record.problem:
            raise NoCut(seen.record.problem)
        return seen.record

    def _is_mine(self, record: CutRecord) -> bool:
        return record.token == self._token
