"""Makes a streaming service of the logs and records that a restore has imported."""

import logging
from collections.abc import Container, Mapping, Sequence
from dataclasses import replace

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.continuation import create_continuation
from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest, Options
from woodpecker.log.rules.options import make_options
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.channels import VCID_BLOCK
from woodpecker.streaming.core.backup.expiry import AgeLimits
from woodpecker.streaming.core.backup.extracting import add_empty, empty_fold
from woodpecker.streaming.core.backup.history import term_after_restore
from woodpecker.streaming.core.channels.modes import RESUME
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import (
    Counters,
    Features,
    Life,
    PchannelRecord,
)
from woodpecker.streaming.core.splits.layout import holders_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
from woodpecker.streaming.node.read.lineage import open_lineage
from woodpecker.streaming.node.upkeep.checkpoints import put_first_checkpoint
from woodpecker.streaming.node.upkeep.restore import CopiedLog, Restoring
from woodpecker.tools.backup.index import Backup
from woodpecker.tools.backup.problems import as_one
from woodpecker.tools.backup.records import (
    Values,
    all_of,
    decoded,
    encoded,
    layout_of,
    one_of,
    without_addresses,
)

RECORDS_AT_ONCE = 64

_log = logging.getLogger("woodpecker.backup")


async def restore_service(
    client: Client, backup: Backup, imported: Mapping[str, Log], ages: AgeLimits
) -> list[WoodpeckerError]:
    """Prepare the imported logs for their leaders, store the service's records, and return what is lost."""
    env, logs, problems = client.environment, dict(imported), list[WoodpeckerError]()
    records = StreamRecords(env.catalog.store, env.runtime)
    pchannels = all_of(backup.records, codec.PCHANNELS)
    checkpoints = dict(backup.checkpoints)
    for record in pchannels:
        if record.log not in logs:
            fold = _fold_instead(backup, record, env.runtime.now_us())
            like = await _manifest_like(env, record, pchannels, imported)
            log = logs[record.log] = await create_continuation(env, record.log, like, fold.next_seq)
            ref = await put_first_checkpoint(records, log, env.runtime, fold, env.runtime.token())
            checkpoints[record.log] = (ref,)
            names = ", ".join(vchannel.name for vchannel in fold.vchannels.values()) or "none"
            text = f"without log {record.log!r}, its groups are lost and these partitions are empty: {names}"
            problems.append(Corrupt(text, where=record.log))
    term = _next_term(backup.records, env.runtime.now_us())
    copied = [
        CopiedLog(
            pchannel=record.name,
            log=logs[record.log],
            checkpoints=checkpoints.get(record.log, ()),
            tail_before=backup.tails.get(record.log) if record.log in imported else None,
        )
        for record in pchannels
    ]
    counters = one_of(backup.records, codec.COUNTERS) or Counters()
    prepared = await Restoring(records, env.runtime).prepare(
        copied,
        all_of(backup.records, codec.VCHANNELS),
        layout_of(backup.records),
        term=term,
        next_vcid=counters.next_vcid,
        ages=ages,
    )
    problems += prepared.broken
    if not (backup.is_checked or problems):
        problems += await _check_archives(client, backup, copied)
    pinned = {record.log for record in pchannels if record.mode}
    await _do_without_journals(client, [copy.log for copy in copied], pinned)
    # The new term alone is above every leader epoch that Kafka's clients know.
    channels = {
        codec.VCHANNELS.key(name).path: encoded(replace(record, epoch=0))
        for name, record in prepared.channels.items()
    }
    await _put_records(env.catalog.store, {**backup.records, **channels}, logs, term)
    return problems


def _fold_instead(backup: Backup, lost: PchannelRecord, now_us: int) -> Fold:
    """Return a fold in which the partitions of a lost log exist, and are empty."""
    layout, name = layout_of(backup.records), lost.name
    splits = [
        split for split in layout.splits if name in (split.cession.parent, split.cession.child)
    ]
    fold = empty_fold(
        # Its children must find that what they inherit is gone.
        seq=max([backup.tails.get(lost.log, 0), *(split.seq for split in splits)]) + 1,
        tick=now_us,
        term=lost.term,
        level=(one_of(backup.records, codec.FEATURES) or Features()).level,
    )
    fold.parent = next(
        (split.cession.parent for split in splits if split.cession.child == name), ""
    )
    holders = holders_of(layout)
    for record in all_of(backup.records, codec.VCHANNELS):
        if record.state is Life.ACTIVE and holders.of(record.pchannel, record.vcid) == name:
            add_empty(fold, record.vcid, record.name, record.retention_age_s)
    return fold


async def _manifest_like(
    env: Environment, lost: PchannelRecord, others: Sequence[PchannelRecord], logs: Container[str]
) -> Manifest:
    """Return a manifest with the options for the log that replaces a lost one."""
    for other in sorted(others, key=lambda record: record.mode != lost.mode):
        if other.log in logs:
            return await env.catalog.read(other.log)
    options = make_options(Options(mode=env.adapters.default_kind), {"timestamps": "exact"})
    return Manifest(name=lost.log, log_id="", created_at_ms=0, epoch=1, options=options)


async def _check_archives(
    client: Client, backup: Backup, copied: Sequence[CopiedLog]
) -> list[WoodpeckerError]:
    """Read the archives of a backup whose version copied them without looking."""
    env, layout, problems = client.environment, layout_of(backup.records), list[WoodpeckerError]()
    records, holders = StreamRecords(env.catalog.store, env.runtime), holders_of(layout)
    verifiers = {
        copy.pchannel: ArchiveVerifier(
            await open_lineage(client, layout, copy.pchannel, copy.log), records, env.runtime
        )
        for copy in copied
    }
    for channel in all_of(backup.records, codec.VCHANNELS):
        verifier = verifiers.get(holders.of(channel.pchannel, channel.vcid))
        try:
            if verifier is not None and channel.state is Life.ACTIVE:
                await verifier.verify(channel.vcid, Verified())
        except Corrupt as error:
            problems.append(as_one(f"channel {channel.name!r} is damaged", [error]))
    return problems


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
    mode = env.adapters.default_kind if env.url.startswith("file:") else Kind.OBJECT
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
        record.epoch + terms.get(holders.of(record.pchannel, record.vcid), 0)
        for record in all_of(values, codec.VCHANNELS)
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
