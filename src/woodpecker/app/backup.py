"""Backs up a running store to a directory of files, and restores it as a new store.

    <directory>/logs/<name>.wal    each log, as ``log.export`` writes it
    <directory>/backup.json        written last: log names and the streaming service's records

The ends of the pchannels' logs are chosen together [C220], and the logs are then copied one after
another while others write. So the records may be ahead of a log or behind it. The set of channels
and broadcasts is read before the logs. Counters whose values must never be used twice are read
after them. Anything created in between is not part of the backup.

The log of a pchannel is held until it is copied [L33], and the file is then checked for a
checkpoint [C45] and for the objects of the archive [C61]. A log that was split from another also
needs parts of that one's file [C217].
"""

from __future__ import annotations

import asyncio
import base64
import json
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

from woodpecker.app.backup_ends import CopyPlan, fold_at, overtaken, plan_alone, plan_together
from woodpecker.client.client import Client
from woodpecker.client.continuation import is_unused_continuation
from woodpecker.client.export import ExportReport, export_until, exported_objects
from woodpecker.client.holds import holding
from woodpecker.client.log import Log
from woodpecker.core.ids import Kind
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, Unavailable
from woodpecker.host.directories import sync_directory
from woodpecker.host.file_names import file_for, new_file_for
from woodpecker.host.syncs import sync_file
from woodpecker.metadata.base import MetadataStore
from woodpecker.metadata.node_records import NodeRecords
from woodpecker.runtime.waves import in_pool
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.channels import VCID_BLOCK
from woodpecker.streaming.core.backup.ends import may_have_committed
from woodpecker.streaming.core.backup.history import term_after_restore
from woodpecker.streaming.core.backup.restoring import (
    Borrowed,
    Contents,
    borrowed_by,
    can_open,
    missing_in_ancestors,
    missing_objects,
)
from woodpecker.streaming.core.cluster.election import NOBODY
from woodpecker.streaming.core.features import SPLITS
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import (
    Assignment,
    CheckpointRef,
    CheckpointsRecord,
    Counters,
    Life,
)
from woodpecker.streaming.core.splits.layout import FIRST_CHILD, LayoutRecord, holders_of, log_of
from woodpecker.streaming.metadata.catalog import stored_channels
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.restore import CopiedLog, Restoring

FORMAT = 2
INDEX, LOGS = "backup.json", "logs"
COPY_RETRIES = 3
TRIMMED = "lacks entries that were trimmed meanwhile"
RECORDS_AT_ONCE = 64
LISTED_AT_ONCE = 1_000

Values = Mapping[str, bytes]  # The records of the streaming service, by key.
Told = Callable[[str, ExportReport], None]
R = TypeVar("R")

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """The contents of a backup directory.

    ``checkpoints`` maps the name of a log to the checkpoints that may be in its file.
    ``tails`` maps it to the log's tail before any log was copied [C133].
    """

    logs: tuple[str, ...]
    records: Values
    checkpoints: Mapping[str, tuple[CheckpointRef, ...]]
    tails: Mapping[str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Copy:
    """The file of a pchannel's log. ``checkpoints`` are those in it, newest first."""

    checkpoints: tuple[CheckpointRef, ...]
    contents: Contents
    borrowed: Borrowed


async def back_up(client: Client, directory: Path, told: Told) -> None:
    """Write all logs and channels of a store into a new directory, while they are in use.

    Raises:
        InvalidRequest: the directory is not empty, or cannot be written.
        Unavailable: the copy would not be restorable. Other errors are those of ``log.export``.

    Cancellation: leaves a directory without ``backup.json``, which is never taken for a backup.
    """
    _make_empty(directory / LOGS)
    stored = StreamRecords(client.environment.catalog.store, client.environment.runtime)
    before = await _values(stored, {})
    _check_splits(before, before)
    of_service = {record.log: record.name for record in _all(before, codec.PCHANNELS)}
    logs: list[str] = []
    copies: dict[str, _Copy] = {}
    held: list[Log] = []
    async with AsyncExitStack() as stack:
        holds = {
            name: await stack.enter_async_context(AsyncExitStack()) for name in sorted(of_service)
        }
        for name, hold in holds.items():
            # A missing log is reported below.
            with suppress(NotFound):
                log = await client.open_log(name)
                await hold.enter_async_context(holding(client.environment, name, log.log_id))
                held.append(log)
        plans = await plan_together(client.environment, held)
        for name in await _logs_to_copy(client, stored):
            path = new_file_for(directory / LOGS, name, ".wal")
            try:
                log = await client.open_log(name)
                if name in plans:
                    report, copies[of_service[name]] = await _copy_pchannel(
                        client, log, path, plans
                    )
                    await holds[name].aclose()
                else:
                    report = await log.export(str(path))
            except NotFound:
                if await client.log_exists(name):
                    raise
                continue  # The log was deleted in the meantime.
            told(name, report)
            logs.append(name)
    records = _merged(before, await _values(stored, before))
    _check_splits(before, records)
    for record in _all(records, codec.PCHANNELS):
        if record.name not in copies:
            raise NotFound(
                f"log {record.log!r} has channels but is gone: this backup is incomplete"
            )
    _check_ancestors(_layout(records), copies)
    checkpoints = {
        log: copies[name].checkpoints for log, name in of_service.items() if name in copies
    }
    tails = {name: plan.snapshot.tail for name, plan in plans.items()}
    backup = Backup(logs=tuple(logs), records=records, checkpoints=checkpoints, tails=tails)
    _write(directory / INDEX, backup)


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
    known = _layout(before).splits
    for split in _layout(after).splits:
        if split not in known or codec.PCHANNELS.key(split.cession.child).path not in before:
            raise Unavailable(
                f"the split of log {log_of(split.cession.parent)!r} was not finished when this "
                "backup began. A running service finishes it within seconds; then back up again"
            )


def _check_ancestors(layout: LayoutRecord, copies: Mapping[str, _Copy]) -> None:
    """Raise Unavailable if a child needs something that its ancestors' copies lack [C217]."""
    contents = {pchannel: copy.contents for pchannel, copy in copies.items()}
    for pchannel, copy in copies.items():
        if missing := missing_in_ancestors(layout, pchannel, copy.borrowed, contents):
            raise overtaken(log_of(pchannel), f"lacks {missing}")


async def _copy_pchannel(
    client: Client, log: Log, path: Path, plans: Mapping[str, CopyPlan]
) -> tuple[ExportReport, _Copy]:
    """Export a pchannel's log as planned, or up to a later tail if retention has overtaken that."""
    env, plan = client.environment, plans[log.name]
    # The manifest has the tick at the end of its closed segments, which is before the planned end.
    since_tick = plan.snapshot.manifest.timestamp_us
    outcome = await _try_copy(client, log, path, plan)
    for _ in range(COPY_RETRIES):
        if not isinstance(outcome, str):
            break
        async with holding(env, log.name, log.log_id):
            later = await plan_alone(env, log)
            if len(plans) > 1 and later.end != plan.end:
                fold = await fold_at(log, later.end, later.checkpoints, env.runtime)
                if fold is None or may_have_committed(fold, since_tick=since_tick):
                    continue  # A later end could include only a part of a transaction [C220].
            outcome = await _try_copy(client, log, path, later)
    if isinstance(outcome, str):
        raise overtaken(log.name, outcome)
    return outcome


async def _try_copy(
    client: Client, log: Log, path: Path, plan: CopyPlan
) -> tuple[ExportReport, _Copy] | str:
    """Export a log, and check that a leader could open the copy. If not, return what is wrong."""
    env, manifest = client.environment, plan.snapshot.manifest
    records, key = StreamRecords(env.catalog.store, env.runtime), codec.CHECKPOINTS.key(log.log_id)
    planned = max(manifest.trim_point, manifest.anchor.seq), plan.end
    try:
        report = await export_until(env, plan.snapshot, plan.end, path)
    except Unavailable:
        if await log.earliest() == manifest.trim_point:
            raise
        return TRIMMED
    last = (await records.load(key)).record or CheckpointsRecord()
    named = {ref.object: ref for ref in (*plan.checkpoints, *last.checkpoints)}
    try:
        earliest, digests = await asyncio.to_thread(exported_objects, path, named)
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror}") from error
    if (earliest, report.next_seq) != planned:
        return TRIMMED
    copied = [ref for ref in named.values() if digests.get(ref.object) == ref.digest]
    copied.sort(key=lambda ref: ref.seq, reverse=True)
    if not can_open((ref.seq for ref in copied), earliest=earliest, tail=plan.end):
        return "contains no usable checkpoint"
    # After a restore, ``has_archive`` is missing until the log gets a leader.
    may_name_objects = last.has_archive or any(ref.copied for ref in copied)
    fold = await fold_at(log, plan.end, copied, env.runtime) if may_name_objects else Fold()
    if fold is None or missing_objects(fold, digests):
        return "may lack objects of its archive"
    contents = Contents(earliest=earliest, objects=digests)
    return report, _Copy(checkpoints=tuple(copied), contents=contents, borrowed=borrowed_by(fold))


async def restore(client: Client, directory: Path, told: Told) -> None:
    """Restore the logs and channels of a backup into a store that has none.

    Raises:
        NotFound, Corrupt: the directory holds no complete backup.
        InvalidRequest: the store is in use. Other errors are those of ``client.import_log``.
        Corrupt: the log of a pchannel cannot be opened. Everything else is still restored.

    Cancellation: some logs may have been restored. Delete the store and start again.
    """
    backup = _read(directory / INDEX)
    env = client.environment
    if await client.list_logs() or await env.catalog.store.list(codec.ROOT, limit=1):
        raise InvalidRequest(
            f"{env.url} has logs or channels already: restore into a new store, or import single logs with "
            f"`woodpecker import NAME {directory / LOGS}/NAME.wal`"
        )
    logs: dict[str, Log] = {}
    for name in backup.logs:
        told(name, await client.import_log(name, str(file_for(directory / LOGS, name, ".wal"))))
        logs[name] = await client.open_log(name)
    pchannels = _all(backup.records, codec.PCHANNELS)
    if missing := [record.log for record in pchannels if record.log not in logs]:
        raise Corrupt(
            f"{directory} lacks the logs {', '.join(missing)}: only its other logs are restored, without "
            "channels. Use another backup",
            where=str(directory),
        )
    term = _next_term(backup.records, env.runtime.now_us())
    copied = [
        CopiedLog(
            pchannel=record.name,
            log=logs[record.log],
            checkpoints=backup.checkpoints.get(record.log, ()),
            tail_before=backup.tails.get(record.log),
        )
        for record in pchannels
    ]
    counters = _one(backup.records, codec.COUNTERS) or Counters()
    prepared = await Restoring(StreamRecords(env.catalog.store, env.runtime), env.runtime).prepare(
        copied,
        _all(backup.records, codec.VCHANNELS),
        _layout(backup.records),
        term=term,
        next_vcid=counters.next_vcid,
    )
    await _do_without_journals(client, [one.log for one in copied])
    # The new term alone is above every leader epoch that Kafka's clients know.
    channels = {
        codec.VCHANNELS.key(name).path: _encoded(replace(record, epoch=0))
        for name, record in prepared.channels.items()
    }
    await _put_records(env.catalog.store, {**backup.records, **channels}, logs, term)
    if broken := prepared.broken:
        raise Corrupt(
            f"{directory} is restored except for the channels in these logs, which cannot be opened. Use "
            f"another backup for them: {'; '.join(map(str, broken))}",
            where=broken[0].where,
        )


async def _do_without_journals(client: Client, logs: Sequence[Log]) -> None:
    """Take pchannels out of ``quorum`` mode if the new store has no journals to write to."""
    env = client.environment
    waiting = [
        log for log in logs if (await env.catalog.read(log.name)).options.mode is Kind.QUORUM
    ]
    if not waiting or await NodeRecords(env.catalog.store, env.runtime).all():
        return
    mode = env.places.default_kind if env.url.startswith("file:") else Kind.OBJECT
    for log in waiting:
        await log.alter(mode=str(mode))
    _log.warning(
        "the channels were in mode quorum, but this store has no journals yet, so they write to the store "
        "directly. Once three members run with --dir, switch back with `woodpecker cluster mode quorum`"
    )


# --- records of the service ---


async def _values(records: StreamRecords, earlier: Values) -> dict[str, bytes]:
    """Read the service's records, without most tombstones if the channels have a snapshot.

    A channel that is in ``earlier`` is read even if it has been deleted since.
    """
    store, table = records.store, codec.VCHANNELS
    found = await _listed(store, codec.ROOT, skipped=table.prefix)
    wanted = [codec.name_of(key, table) for key in earlier if key.startswith(table.prefix)]
    channels = await stored_channels(records, wanted)
    if channels is None:
        return found | await _listed(store, table.prefix)
    return found | {table.key(name).path: _encoded(one) for name, one in channels.items()}


async def _listed(store: MetadataStore, prefix: str, *, skipped: str = "") -> dict[str, bytes]:
    """Read the records under ``prefix``, but not those under ``skipped``."""
    found: dict[str, bytes] = {}
    start_after = ""
    while page := await store.list(prefix, start_after=start_after, limit=LISTED_AT_ONCE):
        for record in page:
            if skipped and record.key.startswith(skipped):
                # Every name begins with a character that sorts before this one.
                start_after = max(record.key, f"{skipped}~")
            else:
                found[record.key], start_after = record.value, record.key
    return found


async def _put_records(
    store: MetadataStore, values: Values, logs: Mapping[str, Log], term: int
) -> None:
    async def put(key: str) -> None:
        await store.put(key, _for_new_store(key, values[key], logs, term), expect=None)

    await in_pool(put, list(values), RECORDS_AT_ONCE)


def _next_term(values: Values, now_us: int) -> int:
    """Return a number above every term, coordinator epoch and leader epoch so far [C130]."""
    terms = {record.name: record.term for record in _all(values, codec.PCHANNELS)}
    holders = holders_of(_layout(values))
    epochs = [
        one.epoch + terms.get(holders.of(one.pchannel, one.vcid), 0)
        for one in _all(values, codec.VCHANNELS)
    ]
    if coordinator := _one(values, codec.COORDINATOR):
        epochs.append(coordinator.epoch)
    return term_after_restore([*terms.values(), *epochs], now_us)


def _for_new_store(key: str, value: bytes, logs: Mapping[str, Log], term: int) -> bytes:
    """Rewrite a record with the new log ids, and without addresses of the original cluster.

    Counters skip the values that running clients may have got after the backup [C130].
    """
    if key.startswith(codec.PCHANNELS.prefix):
        record = _decoded(value, codec.PCHANNELS, key)
        return _encoded(replace(record, log_id=logs[record.log].log_id, term=term))
    if key == codec.COUNTERS.path:
        counters = codec.decode(value, codec.COUNTERS.type, where=key)
        return _encoded(replace(counters, next_vcid=max(counters.next_vcid, term * VCID_BLOCK)))
    if key == codec.COORDINATOR.path:
        value = _encoded(
            replace(codec.decode(value, codec.COORDINATOR.type, where=key), epoch=term)
        )
    return _without_addresses(key, value)


def _without_addresses(key: str, value: bytes) -> bytes:
    if key == codec.COORDINATOR.path:
        leader = codec.decode(value, codec.COORDINATOR.type, where=key)
        return _encoded(replace(leader, holder=NOBODY, address=""))
    if key == codec.KAFKA_BROKERS.path:
        known = codec.decode(value, codec.KAFKA_BROKERS.type, where=key)
        brokers = tuple(replace(broker, addresses=()) for broker in known.brokers)
        return _encoded(replace(known, brokers=brokers))
    return value


def _merged(before: Values, after: Values) -> dict[str, bytes]:
    """Merge the records read before and after the logs into those of a stopped service.

    Records of tables that are not named here keep their later value.
    """
    merged: dict[str, bytes] = {}
    for key, value in after.items():
        if key.startswith((codec.NODES.prefix, codec.ALIVE, codec.CHECKPOINTS.prefix)):
            continue  # These describe processes that the new store lacks, or logs that get new ids.
        if key.startswith((codec.BROADCASTS.prefix, codec.BROADCAST_KEYS.prefix)):
            if key in before:
                merged[key] = before[key]
        elif key.startswith(codec.VCHANNELS.prefix):
            if key in before and (channel := _channel(before, value, key)):
                merged[key] = channel
        elif key.startswith(codec.PCHANNELS.prefix):
            if key in before:
                record = _decoded(value, codec.PCHANNELS, key)
                record = replace(record, state=Assignment.UNASSIGNED, owner=None, former=())
                merged[key] = _encoded(record)
        elif key == codec.LAYOUT.path:
            merged[key] = _encoded(replace(_layout(after), attempts=(), cancelled=()))
        elif key == codec.COUNTERS.path:
            counters = codec.decode(value, codec.COUNTERS.type, where=key)
            old = codec.decode(before.get(key, value), codec.COUNTERS.type, where=key)
            merged[key] = _encoded(replace(counters, unfinished=old.unfinished))
        else:
            merged[key] = _without_addresses(key, value)
    return merged


def _channel(before: Values, after: bytes, key: str) -> bytes | None:
    """Return a channel's earlier record with its later settings, unless it was deleted meanwhile.

    In that case its log may already contain the deletion. Returns None if the channel is in a log
    that is newer than the backup.
    """
    old, now = (_decoded(value, codec.VCHANNELS, key) for value in (before[key], after))
    if now.state is Life.DELETED or (now.state is Life.DELETING and now.vcid == old.vcid):
        return after
    if codec.PCHANNELS.prefix + old.pchannel not in before:
        return None
    if now.vcid != old.vcid:
        return before[key]
    # The logs may already have deleted messages under the later settings, so those count.
    return _encoded(
        replace(
            old,
            attributes=now.attributes,
            retention_age_s=now.retention_age_s,
            retention_bytes=now.retention_bytes,
            policy_version=now.policy_version,
            is_policy_unsettled=now.is_policy_unsettled,
        )
    )


def _layout(values: Values) -> LayoutRecord:
    return _one(values, codec.LAYOUT) or LayoutRecord()


def _all(values: Values, table: codec.Table[R]) -> list[R]:
    found = values.items()
    return [_decoded(value, table, key) for key, value in found if key.startswith(table.prefix)]


def _one(values: Values, key: codec.Key[R]) -> R | None:
    value = values.get(key.path)
    return None if value is None else codec.decode(value, key.type, where=key.path)


def _decoded(value: bytes, table: codec.Table[R], key: str) -> R:
    return codec.decode(value, table.type, where=key)


def _encoded(record: object) -> bytes:
    return codec.encode(record, nonce="0" * 32)


# --- files ---


def _make_empty(directory: Path) -> None:
    try:
        directory.parent.mkdir(parents=True, exist_ok=True)
        if any(directory.parent.iterdir()):
            raise InvalidRequest(f"{directory.parent} is not empty: name a new directory")
        directory.mkdir()
    except OSError as error:
        raise InvalidRequest(f"{directory} cannot be made: {error.strerror}") from error


def _format_of(backup: Backup) -> int:
    """Make older versions, which do not check the level, refuse before they import any log."""
    features = _one(backup.records, codec.FEATURES)
    return FORMAT if features is not None and features.level >= SPLITS else 1


def _write(path: Path, backup: Backup) -> None:
    document = {
        "woodpecker": "backup",
        "format": _format_of(backup),
        "logs": backup.logs,
        "tails": backup.tails,
        "records": {key: base64.b64encode(v).decode() for key, v in backup.records.items()},
        "checkpoints": {
            name: base64.b64encode(_encoded(CheckpointsRecord(checkpoints=refs))).decode()
            for name, refs in backup.checkpoints.items()
        },
    }
    part = path.with_suffix(".part")
    try:
        with part.open("w") as file:
            json.dump(document, file)
            file.flush()
            sync_file(file.fileno())
        part.rename(path)
        sync_directory(path.parent)
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be written: {error.strerror}") from error


def _read(path: Path) -> Backup:
    try:
        document: dict[str, Any] = json.loads(path.read_bytes())
        if document["woodpecker"] != "backup":
            raise KeyError("woodpecker")
        if document["format"] > FORMAT:
            raise InvalidRequest(
                f"{path} was written by a newer version of Woodpecker: upgrade, then restore it"
            )
        checkpoints = {
            name: codec.decode(base64.b64decode(value), CheckpointsRecord, where=f"{path}#{name}")
            for name, value in document["checkpoints"].items()
        }
        return Backup(
            logs=tuple(document["logs"]),
            tails={name: int(seq) for name, seq in document.get("tails", {}).items()},
            records={key: base64.b64decode(v) for key, v in document["records"].items()},
            checkpoints={name: record.checkpoints for name, record in checkpoints.items()},
        )
    except FileNotFoundError:
        raise NotFound(
            f"{path} is missing: there is no backup here, or the backup was interrupted"
        ) from None
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise Corrupt(f"{path} is not a backup index ({error!r})", where=str(path)) from error
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror}") from error
