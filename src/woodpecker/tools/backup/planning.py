"""Decides what a backup holds: which logs, where each ends, and the service's records."""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from collections.abc import Set as AbstractSet
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.continuation import is_unused_continuation
from woodpecker.log.environment import Environment
from woodpecker.log.export.export import Start, read_start
from woodpecker.log.formats import envelope
from woodpecker.log.formats.notes import NAMES
from woodpecker.log.handle import Log
from woodpecker.log.integrity.notes import name_notes
from woodpecker.log.read.reader_start import acknowledged_tail
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.service_logs import HIDDEN_PREFIX, is_hidden, may_be_hidden
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.upkeep.deletion import finish_deletions
from woodpecker.log.upkeep.holds import holding
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.ends import may_have_committed
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.replicas.fitting import Channels
from woodpecker.streaming.core.replicas.names import hidden_log
from woodpecker.streaming.core.splits.layout import FIRST_CHILD, LayoutRecord, log_of
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools.backup.cutting import NEEDS_WRITE_ACCESS, Cut, NoCut, find_cut
from woodpecker.tools.backup.ends import TAILS_AT_ONCE, CopyPlan, fold_at, plan_alone, plan_together
from woodpecker.tools.backup.records import (
    Values,
    all_of,
    layout_of,
    merged_values,
    read_values,
)

CUT_TRIES = 4
RETRY_MS = 1_000
CAVEAT = (
    "this backup is not one moment of the service, because {}. It may have an effect without its "
    "cause, such as a finished job without its result, or a broadcast in only some channels. {}"
)
IN_JOURNALS = (
    "its newest entries are only in the members' journals: start the members, and back up again"
)

_log = logging.getLogger("woodpecker.backup")


class SplitMeanwhile(Exception):
    """A log was split after a backup without a cut had been planned, which voids the plan [C217]."""


class Plan:
    """What one backup copies.

    Attributes:
        logs: the names of all logs.
        pchannels: by the name of a log, the pchannel that it holds.
        copies: by the name of a pchannel's log, where its copy ends.
        starts: by the name of a plain log, where its copy begins. It ends at the tail that the log
            has when its turn comes, so what a program wrote before it moved a cursor is there.
        lost: by the name of a log, why it cannot be copied.
        damage: what else keeps the backup from being good.
        caveat: why the backup is not one moment of the service. It is empty if the backup is.
    """

    def __init__(self, client: Client) -> None:
        self.logs: list[str] = []
        self.pchannels: dict[str, str] = {}
        self.copies: dict[str, CopyPlan] = {}
        self.starts: dict[str, Start] = {}
        self.lost: dict[str, WoodpeckerError] = {}
        self.damage: list[WoodpeckerError] = []
        self.caveat = ""
        self._client = client
        self._env = client.environment
        self._stored = StreamRecords(self._env.catalog.store, self._env.runtime)
        self._values: Values = {}
        self._held: dict[str, tuple[Log, AsyncExitStack]] = {}

    @property
    def log_ids(self) -> set[str]:
        """The ids of the logs that are held."""
        return {log.log_id for log, _ in self._held.values()}

    @property
    def hidden(self) -> dict[str, Start]:
        """The starts of the channels' hidden logs."""
        return {name: start for name, start in self.starts.items() if is_hidden(start.manifest)}

    def partitions(self) -> list[VchannelRecord]:
        """Return the records of the channels and their partitions at the cut."""
        return all_of(self._values, codec.VCHANNELS)

    async def choose(self, stack: AsyncExitStack) -> None:
        """Hold the logs until ``stack`` ends, and choose their ends at a cut if there can be one."""
        await self._choose_ends(stack)
        # The others belong to channels that are being deleted, or that a restore is still writing.
        needed = {hidden_log(vcid) for vcid in Channels(self.partitions()).topics}
        for name in self.hidden.keys() - needed:
            await self.release(name)
            del self.starts[name]
        self.logs = sorted({*self.copies, *self.starts})

    async def _choose_ends(self, stack: AsyncExitStack) -> None:
        for tries_left in reversed(range(CUT_TRIES)):
            await self._look(stack)
            try:
                await self._end_at(await find_cut(self._env, self._values, self.copies))
                if not (await self._hold_new_hidden(stack) and tries_left):
                    return
            except NoCut as error:
                if error.is_final or not tries_left:
                    self.caveat = CAVEAT.format(error, error.advice)
                    break
            await self._env.runtime.sleep_ms(RETRY_MS)
        logs = [self._held[name][0] for name in self.copies]
        try:
            self.copies = await plan_together(self._env, logs, list(self.copies.values()))
        except Corrupt as error:
            self.damage.append(Corrupt(f"transactions may be in it in part: {error}"))
        await self._hold_new_hidden(stack)

    async def _hold_new_hidden(self, stack: AsyncExitStack) -> bool:
        """Hold the hidden logs that are newer than the plan, and return whether there are any.

        Their replicas may have trimmed before the cut, and replaced those snapshots since [C852].
        """
        if not self.pchannels:
            return False
        listed = await self._env.catalog.names(HIDDEN_PREFIX, damaged=True)
        new = set(filter(may_be_hidden, listed)) - self._held.keys() - self.lost.keys()
        await self._for_each(partial(self._hold_plain, stack), new)
        return bool(new)

    async def _look(self, stack: AsyncExitStack) -> None:
        """Read the records, hold the logs that they name, and only then read the tails [L33]."""
        self._values = await read_values(self._stored, {})
        self.pchannels = {
            record.log: record.name for record in all_of(self._values, codec.PCHANNELS)
        }
        await self._for_each(partial(self._hold, stack), self.pchannels.keys() - self._held.keys())
        # A log that the service creates after the cut must not be copied as if it were a plain one.
        listed = await _logs_to_copy(self._client, self._stored, self.pchannels)
        plain = set(listed) - self.pchannels.keys() - self._held.keys()
        await self._for_each(partial(self._hold_plain, stack), plain)
        # A record may name parts in any log, so it counts only if all were held before it was read.
        await self._for_each(self._read_again, self.hidden.keys())
        self.copies = await self._for_each(
            lambda name: plan_alone(self._env, self._held[name][0]), self.pchannels.keys()
        )

    async def _for_each[T](
        self, work: Callable[[str], Awaitable[T]], names: AbstractSet[str]
    ) -> dict[str, T]:
        """Do the work for each log that is not lost yet, and return the results of the others."""
        results: dict[str, T] = {}

        async def attempt(name: str) -> None:
            try:
                results[name] = await work(name)
            except WoodpeckerError as error:
                await self.lose(name, error)

        await in_pool(attempt, sorted(names - self.lost.keys()), TAILS_AT_ONCE)
        return dict(sorted(results.items()))

    async def lose(self, name: str, error: WoodpeckerError) -> None:
        """Go on without a log. Raises: the error, if the whole store has stopped answering."""
        if not isinstance(error, Corrupt | NotFound):
            try:
                segment = (await self._env.catalog.read(name)).open_segment
            except WoodpeckerError:
                raise error from None
            if segment is not None and segment.kind is Kind.QUORUM:
                error = Unavailable(f"{IN_JOURNALS} ({error})")
        self.lost[name] = error

    async def _hold(self, stack: AsyncExitStack, name: str) -> Log:
        log = await self._client.open_log(name)
        hold = await stack.enter_async_context(AsyncExitStack())
        await hold.enter_async_context(holding(self._env, name, log.log_id))
        self._held[name] = log, hold
        return log

    async def _hold_plain(self, stack: AsyncExitStack, name: str) -> None:
        # If it is deleted before this, the backup counts as having begun afterwards.
        with suppress(NotFound):
            log = await self._hold(stack, name)
            self.starts[name] = await read_start(self._env, name, log.log_id)

    async def _read_again(self, name: str) -> None:
        # If its channel is deleted before the cut, the backup leaves the log out.
        with suppress(NotFound):
            self.starts[name] = await read_start(self._env, name, self._held[name][0].log_id)

    async def _end_at(self, cut: Cut) -> None:
        async def wait_until_readable(name: str) -> None:
            # In mode quorum, readers learn a moment later what the leader has confirmed.
            end, log = cut.ends[name], self._held[name][0]
            if (
                end > self.copies[name].end
                and await acknowledged_tail(self._env, name, log.log_id) < end
            ):
                raise NoCut(f"log {name!r} has lost its leader or too many replicas")

        await in_pool(wait_until_readable, list(self.copies), TAILS_AT_ONCE)
        self._values = cut.values
        # A restore looks for trouble only beyond a snapshot's tail [C133], and a cut has none.
        self.copies = {
            name: replace(
                plan,
                end=cut.ends[name],
                snapshot=replace(plan.snapshot, tail=cut.ends[name], is_certain=True),
            )
            for name, plan in self.copies.items()
        }

    async def release(self, name: str) -> None:
        """Let a log free its space again, because it has been copied."""
        log, hold = self._held[name]
        await hold.aclose()
        if name in self.starts and not self._env.read_only:
            # If this fails, the next garbage collection does it.
            with suppress(WoodpeckerError):
                found = (await self._env.catalog.load(name)).manifest
                if found is not None and any(grave.log_id == log.log_id for grave in found.graves):
                    await finish_deletions(self._env, name)

    async def later(self, log: Log) -> CopyPlan | None:
        """Plan a log's copy again after retention has overtaken it, or return None if that is unsafe."""
        plan, later = self.copies[log.name], await plan_alone(self._env, log)
        if later.end == plan.end:
            return later
        if len(self.copies) > 1:
            # The manifest has the tick at the end of its closed segments, which is before the planned end.
            since_tick = plan.snapshot.manifest.timestamp_us
            fold = await fold_at(log, later.end, later.checkpoints, self._env.runtime)
            if fold is None or may_have_committed(fold, since_tick=since_tick):
                return None  # A later end could include only a part of a transaction [C220].
        self.caveat = self.caveat or CAVEAT.format(
            f"retention overtook the copy of log {log.name!r}", NEEDS_WRITE_ACCESS
        )
        return later

    async def check_splits(self) -> None:
        """Find out early that the rest is not worth copying. Raises: SplitMeanwhile."""
        if self.caveat:
            self._require_known(await load_layout(self._stored))

    def _require_known(self, layout: LayoutRecord) -> None:
        if new := layout.splits[len(layout_of(self._values).splits) :]:
            raise SplitMeanwhile(f"log {log_of(new[0].cession.parent)!r} has been split")

    async def records(self) -> Values:
        """Return the service's records, once all logs are copied. Raises: SplitMeanwhile."""
        after = await read_values(self._stored, self._values) if self.caveat else self._values
        records = merged_values(self._values, after)
        for key, value in records.items():
            envelope.unwrap("service's", value, f"{self._env.url}#{key}")
        self._require_known(layout_of(records))
        return records


@asynccontextmanager
async def planning(client: Client) -> AsyncIterator[Plan]:
    """Plan a backup, and hold all logs until they are released [L33]."""
    async with AsyncExitStack() as stack:
        plan = Plan(client)
        await plan.choose(stack)
        try:
            await _check_metadata(client.environment, plan.log_ids)
        except StaleMetadata as error:
            # What the metadata does know is still worth saving, but the backup is not good.
            plan.damage.append(error)
        yield plan


async def _check_metadata(env: Environment, known: Container[str]) -> None:
    """Check that the plan lacks no topic or log that the metadata has forgotten [C605]."""
    if not env.has_rights:
        return
    await stamps_of(env).require_current()

    async def check(key: str) -> None:
        try:
            await env.staleness.check_noted(key)
        except StaleMetadata:
            raise
        except Corrupt as error:
            # The plan has reported a damaged manifest, and the other logs are still worth a backup.
            _log.warning("a log's note cannot be compared with the metadata: %s", error)

    named = await name_notes(env, NAMES)
    await in_pool(check, [key for name, key in named.items() if name not in known], TAILS_AT_ONCE)


async def _logs_to_copy(client: Client, records: StreamRecords, used: Container[str]) -> list[str]:
    """List all logs but those of an unfinished or cancelled split, or restore of a channel."""
    names = await client.environment.catalog.names(damaged=True)
    layout = await load_layout(records)
    reserved = {log_of(f"p{number}") for number in range(FIRST_CHILD, layout.next_child)}
    undecided = reserved - {log_of(split.cession.child) for split in layout.splits}
    undecided.update(
        name for name in names if name not in used and is_restored(name.removeprefix(log_of("")))
    )
    unused = set()
    for name in sorted(undecided.intersection(names)):
        manifest = (await client.environment.catalog.load(name)).manifest
        # The attempt may have failed because a user's log has this name.
        if manifest is None or is_unused_continuation(manifest):
            unused.add(name)
    return [name for name in names if name not in unused]
