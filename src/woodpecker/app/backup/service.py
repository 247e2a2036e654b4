"""Makes a streaming service of the logs and records that a restore has imported."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace

from woodpecker.app.backup.index import (
    Backup,
)
from woodpecker.app.backup.records import (
    Values,
    all_of,
    decoded,
    encoded,
    layout_of,
    one_of,
    without_addresses,
)
from woodpecker.client.client import Client
from woodpecker.client.log import Log
from woodpecker.core.ids import Kind
from woodpecker.errors import Corrupt
from woodpecker.metadata.base import MetadataStore
from woodpecker.metadata.node_records import NodeRecords
from woodpecker.runtime.waves import in_pool
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.channels import VCID_BLOCK
from woodpecker.streaming.core.backup.history import term_after_restore
from woodpecker.streaming.core.channels.modes import RESUME
from woodpecker.streaming.core.records import (
    Counters,
)
from woodpecker.streaming.core.splits.layout import holders_of
from woodpecker.streaming.metadata.restores import mark_restore
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.restore import CopiedLog, Restoring

RECORDS_AT_ONCE = 64

_log = logging.getLogger("woodpecker.backup")


async def restore_service(
    client: Client, backup: Backup, logs: Mapping[str, Log], where: str
) -> None:
    """Prepare the imported logs for their leaders, and store the service's records.

    Args:
        where: names the backup in errors.

    Raises: Corrupt if the log of a pchannel cannot be opened. Everything else is still restored.
    """
    env = client.environment
    pchannels = all_of(backup.records, codec.PCHANNELS)
    if missing := [record.log for record in pchannels if record.log not in logs]:
        raise Corrupt(
            f"{where} lacks the logs {', '.join(missing)}: only its other logs are restored, without "
            "channels. Use another backup",
            where=where,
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
    counters = one_of(backup.records, codec.COUNTERS) or Counters()
    records = StreamRecords(env.catalog.store, env.runtime)
    prepared = await Restoring(records, env.runtime).prepare(
        copied,
        all_of(backup.records, codec.VCHANNELS),
        layout_of(backup.records),
        term=term,
        next_vcid=counters.next_vcid,
    )
    pinned = {record.log for record in pchannels if record.mode}
    await _do_without_journals(client, [one.log for one in copied], pinned)
    # The new term alone is above every leader epoch that Kafka's clients know.
    channels = {
        codec.VCHANNELS.key(name).path: encoded(replace(record, epoch=0))
        for name, record in prepared.channels.items()
    }
    await _put_records(env.catalog.store, {**backup.records, **channels}, logs, term)
    await mark_restore(records, is_finished=True)
    if broken := prepared.broken:
        raise Corrupt(
            f"{where} is restored except for the channels in these logs, which cannot be opened. Use "
            f"another backup for them: {'; '.join(map(str, broken))}",
            where=broken[0].where,
        )


async def _do_without_journals(client: Client, logs: Sequence[Log], pinned: set[str]) -> None:
    """Take pchannels out of ``quorum`` mode if the new store has no journals to write to.

    The ``pinned`` logs keep their pins, so that they can return to their mode.
    """
    env = client.environment
    waiting = [
        log for log in logs if (await env.catalog.read(log.name)).options.mode is Kind.QUORUM
    ]
    if not waiting or await NodeRecords(env.catalog.store, env.runtime).all():
        return
    mode = env.places.default_kind if env.url.startswith("file:") else Kind.OBJECT
    for log in waiting:
        await log.alter(mode=str(mode))
    commands = {
        RESUME if log.name in pinned else "woodpecker cluster mode quorum" for log in waiting
    }
    _log.warning(
        "%s channels were in mode quorum, but this store has no journals yet, so they write to the store "
        "directly. Once three members run with --dir, switch back with %s",
        "the" if len(waiting) == len(logs) else "some",
        " and ".join(f"`{command}`" for command in sorted(commands)),
    )


async def _put_records(
    store: MetadataStore, values: Values, logs: Mapping[str, Log], term: int
) -> None:
    async def put(key: str) -> None:
        await store.put(key, _for_new_store(key, values[key], logs, term), expect=None)

    await in_pool(put, list(values), RECORDS_AT_ONCE)


def _next_term(values: Values, now_us: int) -> int:
    """Return a number above every term, coordinator epoch and leader epoch so far [C130]."""
    terms = {record.name: record.term for record in all_of(values, codec.PCHANNELS)}
    holders = holders_of(layout_of(values))
    epochs = [
        one.epoch + terms.get(holders.of(one.pchannel, one.vcid), 0)
        for one in all_of(values, codec.VCHANNELS)
    ]
    if coordinator := one_of(values, codec.COORDINATOR):
        epochs.append(coordinator.epoch)
    return term_after_restore([*terms.values(), *epochs], now_us)


def _for_new_store(key: str, value: bytes, logs: Mapping[str, Log], term: int) -> bytes:
    """Rewrite a record with the new log ids, and without addresses of the original cluster.

    Counters skip the values that running clients may have got after the backup [C130].
    """
    if key.startswith(codec.PCHANNELS.prefix):
        record = decoded(value, codec.PCHANNELS, key)
        return encoded(replace(record, log_id=logs[record.log].log_id, term=term))
    if key == codec.COUNTERS.path:
        counters = codec.decode(value, codec.COUNTERS.type, where=key)
        return encoded(replace(counters, next_vcid=max(counters.next_vcid, term * VCID_BLOCK)))
    if key == codec.COORDINATOR.path:
        value = encoded(replace(codec.decode(value, codec.COORDINATOR.type, where=key), epoch=term))
    return without_addresses(key, value)
