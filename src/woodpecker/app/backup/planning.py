"""Decides what a backup holds: which logs, where each ends, and the service's records."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from woodpecker.app.backup.ends import CopyPlan, fold_at, plan_alone, plan_together
from woodpecker.app.backup.records import (
    Values,
    all_of,
    layout_of,
    merged_values,
    read_values,
)
from woodpecker.client.client import Client
from woodpecker.client.continuation import is_unused_continuation
from woodpecker.client.holds import holding
from woodpecker.client.log import Log
from woodpecker.errors import NotFound, Unavailable
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.ends import may_have_committed
from woodpecker.streaming.core.splits.layout import FIRST_CHILD, log_of
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.store import StreamRecords


class Plan:
    """What one backup copies.

    Attributes:
        logs: the names of all logs.
        pchannels: by the name of a log, the pchannel that it holds.
        copies: by the name of a log, where its copy ends. Plain logs are missing, because they
            are copied up to their tail.
        caveat: why the backup is not one moment of the service. It is empty if the backup is.
    """

    def __init__(self, client: Client, before: Values) -> None:
        self.logs: list[str] = []
        self.pchannels = {record.log: record.name for record in all_of(before, codec.PCHANNELS)}
        self.copies: dict[str, CopyPlan] = {}
        self.caveat = ""
        self._env = client.environment
        self._before = before
        self.holds: dict[str, AsyncExitStack] = {}

    async def release(self, name: str) -> None:
        """Let a log free its space again, because it has been copied."""
        await self.holds[name].aclose()

    async def later(self, log: Log) -> CopyPlan | None:
        """Plan a log's copy again after retention has overtaken it, or return None if that is unsafe."""
        plan, later = self.copies[log.name], await plan_alone(self._env, log)
        if len(self.copies) > 1 and later.end != plan.end:
            # The manifest has the tick at the end of its closed segments, which is before the planned end.
            since_tick = plan.snapshot.manifest.timestamp_us
            fold = await fold_at(log, later.end, later.checkpoints, self._env.runtime)
            if fold is None or may_have_committed(fold, since_tick=since_tick):
                return None  # A later end could include only a part of a transaction [C220].
        return later

    async def records(self) -> Values:
        """Return the service's records. Call this when all logs are copied. Raises: Unavailable."""
        stored = StreamRecords(self._env.catalog.store, self._env.runtime)
        records = merged_values(self._before, await read_values(stored, self._before))
        _check_splits(self._before, records)
        return records


@asynccontextmanager
async def planning(client: Client) -> AsyncIterator[Plan]:
    """Plan a backup, and hold the logs of the service until they are released [L33]."""
    stored = StreamRecords(client.environment.catalog.store, client.environment.runtime)
    before = await read_values(stored, {})
    _check_splits(before, before)
    plan, held = Plan(client, before), []
    async with AsyncExitStack() as stack:
        for name in sorted(plan.pchannels):
            hold = plan.holds[name] = await stack.enter_async_context(AsyncExitStack())
            # A missing log is reported when the others have been copied.
            with suppress(NotFound):
                log = await client.open_log(name)
                await hold.enter_async_context(holding(client.environment, name, log.log_id))
                held.append(log)
        plan.copies = await plan_together(client.environment, held)
        plan.logs = await _logs_to_copy(client, stored)
        yield plan


async def _logs_to_copy(client: Client, records: StreamRecords) -> list[str]:
    """List all logs but those that an unfinished or cancelled split has created."""
    names = await client.list_logs()
    layout = await load_layout(records)
    reserved = {log_of(f"p{number}") for number in range(FIRST_CHILD, layout.next_child)}
    undecided = reserved - {log_of(split.cession.child) for split in layout.splits}
    unused = set()
    for name in sorted(undecided.intersection(names)):
        manifest = (await client.environment.catalog.load(name)).manifest
        # The attempt may have failed because a user's log has this name.
        if manifest is None or is_unused_continuation(manifest):
            unused.add(name)
    return [name for name in names if name not in unused]


def _check_splits(before: Values, after: Values) -> None:
    """Raise Unavailable unless every split was complete when the backup began [C217]."""
    known = layout_of(before).splits
    for split in layout_of(after).splits:
        if split not in known or codec.PCHANNELS.key(split.cession.child).path not in before:
            raise Unavailable(
                f"the split of log {log_of(split.cession.parent)!r} was not finished when this "
                "backup began. A running service finishes it within seconds; then back up again"
            )
