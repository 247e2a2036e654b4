"""Makes a store of many channels in a minute, where really filling it takes an hour.

A few channels are real. Each of the others gets a copy of a real one's record and note, and of its rows and
its producer's session in the checkpoint. A member loads the same as after a real fill, but needs
less memory, because the copies share their numbers. The made-up channels have no bytes of their
own, and must not be read or deleted.
"""

import asyncio
import math
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from secrets import token_hex
from unittest.mock import patch

import woodpecker as wp
from woodpecker.log.formats.records import digest_of
from woodpecker.streaming import standalone
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.backup.topic_notes import NoteKey
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.core.tables.base import VcidTable
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.settings import DEFAULTS

REAL = 30


async def make_up(folder, count, name_of, converse):
    """Make ``count`` channels, of which ``converse(client, numbers)`` writes the first ``REAL``."""
    logs = math.ceil((count + 1) / DEFAULTS.vchannels_per_pchannel)
    quick = {"archive_interval_ms": 200, "archive_min_age_ms": 0, "first_pchannels": logs}
    async with wp.connect(f"file://{folder}") as store:
        with patch.object(standalone, "SETTINGS", replace(standalone.SETTINGS, **quick)):
            async with standalone.Standalone(store) as service, service.connect() as client:
                await converse(client, range(REAL))
                await _until_archived(service._member.node)
        runtime = store.environment.runtime
        records = StreamRecords(store.environment.catalog.store, runtime)
        counters = (await records.load(codec.COUNTERS)).record
        made = []
        for at in range(logs):
            names = {counters.next_vcid + n: name_of(n) for n in range(REAL + at, count, logs)}
            log = await store.open_log(log_of(f"p{at}"))
            real = await _copy_rows(records, log, runtime, names)
            record = (await records.load(codec.VCHANNELS.key(real))).record
            made += [replace(record, name=name, vcid=vcid) for vcid, name in names.items()]
        await records.change(
            codec.COUNTERS, lambda found: replace(found, next_vcid=found.next_vcid + count)
        )
        # The next coordinator then lists the records, and writes their snapshot.
        await records.change(codec.CATALOG_HEAD, lambda found: replace(found, pages=None))
    rows = (
        (codec.VCHANNELS.key(record.name).path, codec.encode(record, nonce=token_hex(16)))
        for record in made
    )
    with closing(sqlite3.connect(f"{folder}/metadata.sqlite")) as database, database:
        database.executemany("INSERT INTO record (key, value) VALUES (?, ?)", rows)
    _write_notes(Path(folder, "objects"), made)


def _write_notes(folder, made):
    for record in made:
        content = codec.encode(record, nonce="0" * 32)
        (folder / NoteKey(record.vcid, 1, 1, 0, digest_of(content)).path).write_bytes(content)


async def _until_archived(node):
    async with asyncio.timeout(60):
        while any(owner.serving.sequencer.fold.uncopied for owner in node.owners.values()):
            await asyncio.sleep(0.1)


async def _copy_rows(records, log, runtime, names):
    """Add channels to a log's checkpoint, and return the name of the real one that they copy."""
    fold = await checkpoints.load_checkpoint(records, log, runtime)
    await checkpoints.fold_rest(log, fold, await log.tail(), checkpoints.ReplayProgress())
    real = max(fold.vchannels)
    for table in fold.checkpoint().values():
        if isinstance(table, VcidTable) and real in table:
            table.update(dict.fromkeys(names, table[real]))
    for vcid, name in names.items():
        fold.vchannels[vcid] = replace(fold.vchannels[real], name=name)
    producer, session = next(reversed(fold.sessions.items()))
    # The measurement needs room for its own producer.
    for vcid in list(names)[: fold.limits.sessions - 2 * REAL]:
        fold.sessions[f"{producer[:-8]}{vcid:08x}"] = session
    name = checkpoints.name_of(fold.next_seq, runtime.token())
    ref = await checkpoints.put_checkpoint(log, runtime, fold, name)
    await records.change(
        codec.CHECKPOINTS.key(log.log_id), lambda found: replace(found, checkpoints=(ref,))
    )
    return fold.vchannels[real].name
