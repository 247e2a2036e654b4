"""Raises a store of an older release to the lowest feature level that this version serves.

[C1100] A member does this before it registers, leads or coordinates.

1. It watches the records of older members, and refuses to start if one of them is alive. The
   records alone cannot tell, because that of a killed member still says that it is up.
2. It marks the silent ones as stopped, by compare-and-swap. One that was only paused thereby loses
   its record, and ends at its next heartbeat.
3. It lets the service's logs keep large blocks, and writes their notes. That comes before the
   level, because a start that finds the level raised repeats nothing.
4. One write raises the level, above which no older member opens a log or becomes coordinator.
5. It marks those that have started since step 2 in the same way.

Every step may be repeated, also by several members at once. A wrong judgement in step 1 costs only
availability, because each takeover fences the previous leader.
"""

import logging
from contextlib import suppress
from dataclasses import replace
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, InvalidRequest, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.integrity.noting import note_log
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.membership import Sighting, looked
from woodpecker.streaming.codec.records import COORDINATOR, NODES, PCHANNELS, Key
from woodpecker.streaming.core.cluster import election
from woodpecker.streaming.core.features import OLDEST_SERVED
from woodpecker.streaming.core.records import CoordinatorRecord, NodeRecord
from woodpecker.streaming.metadata.features import find_level, write_level
from woodpecker.streaming.metadata.sole_service import LEASE_SLACK_MS
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS, SLOW_TTL_MS, StreamSettings

LOOK_MS = 500.0

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class _OlderProcess:
    """A node or coordinator whose record says that it runs, and that its version is too old."""

    key: Key[Any]
    record: NodeRecord | CoordinatorRecord
    version: str
    token: str
    title: str


async def raise_older_store(client: Client, stamps: Stamps, settings: StreamSettings) -> None:
    """Raise the store to ``OLDEST_SERVED`` if it is below.

    Raises:
        InvalidRequest: an older member is running.
        Unavailable, OutcomeUnknown: try again.
    """
    runtime = client.environment.runtime
    records = StreamRecords(client.environment.catalog.store, runtime)
    if not await retire_older_members(records, runtime, settings):
        return
    is_current = await _convert_logs(client, stamps)
    await write_level(records, OLDEST_SERVED)
    _log.warning(
        "%s is now at feature level %d, so releases before 0.7.0 can no longer serve it",
        records.store.url,
        OLDEST_SERVED,
    )
    while latecomers := await _find_older(records):
        await _mark_stopped(records, runtime, latecomers)
    if is_current:
        await stamps.stamp_if_possible()


async def _convert_logs(client: Client, stamps: Stamps) -> bool:
    """Do step 3 if the stores allow it. Return whether the metadata is known to be current."""
    is_current = False
    try:
        # Old metadata stops the service anyway, and its repair takes the level from the logs.
        await stamps.require_current()
        is_current = True
        for name in await allow_large_blocks(client):
            await note_log(client.environment, name)
    except WoodpeckerError as error:
        _log.warning("run `woodpecker cluster upgrade` later to finish the upgrade: %s", error)
    return is_current


async def allow_large_blocks(client: Client) -> list[str]:
    """Let the service's logs index their segments [L36], and return their names."""
    env = client.environment
    found = await StreamRecords(env.catalog.store, env.runtime).all(PCHANNELS)
    names = [stored.record.log for stored in found.values()]
    for name in names:
        await (await client.open_log(name)).alter(sealing="auto")
    return names


async def retire_older_members(
    records: StreamRecords, runtime: Runtime, settings: StreamSettings = DEFAULTS
) -> bool:
    """Return False if the store needs no raising, or else True once no older member runs.

    Raises: as ``raise_older_store``.
    """
    # Their heartbeats follow their own settings, and a single server's are rare on a bucket.
    usual_ms = SLOW_TTL_MS if is_billed(records.store.url) else DEFAULTS.session_ttl_ms
    sightings: dict[str, Sighting] = {}  # by token
    while await find_level(records) < OLDEST_SERVED:
        if not (older := await _find_older(records)):
            return True
        ttl_ms = max(usual_ms, settings.session_ttl_ms, *(member.record.ttl_ms for member in older))
        if not sightings:
            _log.info("waiting up to %.0f s to see if older members still run", ttl_ms / 1000)
        are_silent = True
        for process in older:
            before, beat = sightings.get(process.token), str(process.record.beat)
            seen = sightings[process.token] = looked(before, beat, runtime.monotonic_ms())
            has_beaten, overdue_ms = before and before.version != beat, seen.silent_ms - ttl_ms
            # In etcd, a member renews a lease instead of writing its record.
            has_lease = await records.announced(process.key.path) == process.token
            if has_beaten or (has_lease and overdue_ms >= LEASE_SLACK_MS):
                raise _still_running(process)
            are_silent = are_silent and overdue_ms >= 0 and not has_lease
        if are_silent:
            await _mark_stopped(records, runtime, older)
        else:
            await runtime.sleep_ms(LOOK_MS)
    return False


async def _find_older(records: StreamRecords) -> list[_OlderProcess]:
    found = [
        _OlderProcess(
            key=NODES.key(name),
            record=stored.record,
            version=stored.version,
            token=stored.record.incarnation,
            title=f"member {name}",
        )
        for name, stored in (await records.all(NODES)).items()
        if stored.record.is_up
    ]
    seen = await records.load(COORDINATOR)
    if seen.record is not None and seen.version is not None and seen.record.holder:
        found.append(
            _OlderProcess(
                key=COORDINATOR,
                record=seen.record,
                version=seen.version,
                token=seen.record.holder,
                title="the coordinator",
            )
        )
    return [process for process in found if process.record.features_max < OLDEST_SERVED]


async def _mark_stopped(
    records: StreamRecords, runtime: Runtime, processes: list[_OlderProcess]
) -> None:
    for process in processes:
        record = process.record
        if isinstance(record, CoordinatorRecord):
            record = election.abdicated(record)
        else:
            # A process would take a record with its own incarnation back.
            record = replace(record, is_up=False, incarnation=runtime.token())
        # The caller looks again, and finds a heartbeat or another member's mark.
        with suppress(Conflict):
            await records.put(process.key, record, expect=process.version)


def _still_running(process: _OlderProcess) -> InvalidRequest:
    return InvalidRequest(
        f"{process.title} at {process.record.address} runs a release before 0.7.0, which cannot "
        "work beside this version: stop all members, back up the store with the old version, and "
        "then start this one (`woodpecker docs upgrading`)"
    )
