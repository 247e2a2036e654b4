"""Backs a store up to a place, and sends only what the store's last backup there lacks [C241]."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from functools import partial

from woodpecker.app.backup.chunks import ChunkOutput, UploadFailed, Uploads
from woodpecker.app.backup.copying import Target, copy_store, note_success
from woodpecker.app.backup.index import Meter, Told, encode_index
from woodpecker.app.backup.place import BackupRepository
from woodpecker.app.store.marker import store_id_in
from woodpecker.client.client import Client
from woodpecker.client.export import ExportReport
from woodpecker.codec import backup_place as form
from woodpecker.core import backup_catalog as rules
from woodpecker.core.backup_catalog import Chunk, Finished, Running
from woodpecker.errors import Corrupt, Unavailable, WoodpeckerError
from woodpecker.runtime.tasks import cancel_and_wait

PATIENCE_S = 10.0

_log = logging.getLogger("woodpecker.backup")


async def back_up_to(
    client: Client,
    place: BackupRepository,
    told: Told,
    *,
    is_full: bool = False,
    meter: Meter | None = None,
) -> Finished:
    """Add a backup of all logs and channels to a place, while they are in use.

    Args:
        is_full: copy everything, and share nothing with earlier backups.

    Raises:
        InvalidRequest: the place holds something else, or cannot be written.
        Unavailable: the copy would not be restorable. Other errors are those of ``log.export``.

    Cancellation: harms no finished backup. A pruning removes what was written.
    """
    env, sizes = client.environment, []

    def tell(name: str, report: ExportReport) -> None:
        sizes.append(report.bytes)
        told(name, report)

    store_id = await store_id_in(env.catalog.store)
    await place.prepare()
    started_ms = env.runtime.now_us() // 1000
    async with _running(place, store_id, started_ms, is_full=is_full) as (running, uploads):
        copies = _Copies(place, uploads, meter)
        await copies.load_base(running.base)
        backup = await copy_store(client, copies.target, tell, meter)
        index = await uploads.add(encode_index(backup, copies.recipes))
        await uploads.drain()
        finished = Finished(
            name=running.name,
            store_id=store_id,
            source=env.url,
            started_ms=started_ms,
            finished_ms=env.runtime.now_us() // 1000,
            logs=len(backup.logs),
            bytes=sum(sizes),
            sent_bytes=uploads.sent_bytes,
            caveat=backup.caveat,
            index=index,
        )
        catalog = await place.change(partial(rules.finish, backup=finished))
    if finished not in catalog.finished:
        raise Unavailable(
            f"a pruning has removed backup {finished.name} from {place.url}. It does that if newer backups "
            "have finished first, or if a backup sent no heartbeat for an hour, so check the clocks. Back up again"
        )
    await note_success(client, started_ms)
    return finished


@asynccontextmanager
async def _running(
    place: BackupRepository, store_id: str, now_ms: int, *, is_full: bool
) -> AsyncIterator[tuple[Running, Uploads]]:
    """Keep a new backup in the catalog as running, and give it up if the block fails."""
    token = place.runtime.token()
    label = f"{datetime.fromtimestamp(now_ms / 1000, UTC):%Y%m%d-%H%M%S}"
    begin = partial(
        rules.begin, token=token, label=label, store_id=store_id, now_ms=now_ms, is_full=is_full
    )
    (running,) = (one for one in (await place.change(begin)).running if one.token == token)
    uploads = Uploads(place, running.name)
    renewing = place.runtime.spawn(_keep_renewing(place, running.name), "heartbeat of a backup")
    try:
        try:
            yield running, uploads
        finally:
            await cancel_and_wait(renewing)
            await uploads.close()
    except BaseException as error:
        # This only lets the next pruning free the space without waiting for an hour.
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                await place.change(partial(rules.give_up, name=running.name))
        if isinstance(error, UploadFailed) and error.__cause__ is not None:
            raise error.__cause__ from None
        raise


async def _keep_renewing(place: BackupRepository, name: str) -> None:
    while True:
        await place.runtime.sleep_ms(rules.RENEW_MS)
        now_ms = place.runtime.now_us() // 1000
        try:
            await place.change(partial(rules.renew, name=name, now_ms=now_ms))
        except WoodpeckerError as error:
            _log.warning("the heartbeat of backup %s was not stored: %s", name, error)


class _Copies:
    """Makes the output for each log of one backup, and collects their recipes."""

    def __init__(self, place: BackupRepository, uploads: Uploads, meter: Meter | None) -> None:
        self.recipes: dict[str, Chunk] = {}
        self._place = place
        self._uploads = uploads
        self._advance = None if meter is None else meter.advance
        self._base: Mapping[str, Chunk] = {}
        self._sizes: defaultdict[str, dict[int, int]] = defaultdict(dict)  # by backup and number

    async def load_base(self, base: Finished | None) -> None:
        """Read the index of the base, and list the chunks, so that no lost or damaged one is reused."""
        if base is None:
            return
        try:
            self._base = (await self._place.index(base)).recipes
        except Corrupt as error:
            _log.warning("%s, so all logs are copied in full", error)
            return
        async for page in self._place.objects.list(form.DATA):
            for info in page:
                if found := form.parse_chunk_key(info.key):
                    self._sizes[found[0]][found[1]] = info.size
        async for page in self._place.objects.list(form.DAMAGED):
            for info in page:
                if found := form.parse_chunk_key(form.DATA + info.key.removeprefix(form.DAMAGED)):
                    self._sizes[found[0]].pop(found[1], None)

    async def target(self, name: str) -> Target:
        base: list[form.Frame] = []
        if name in self._base:
            try:
                base = await self._place.recipe(self._base[name])
            except Corrupt as error:
                _log.warning("%s, so log %s is copied in full", error, name)
        finished: Callable[[Chunk], None] = partial(self.recipes.__setitem__, name)
        return partial(ChunkOutput, self._uploads, base, self._is_stored, finished, self._advance)

    def _is_stored(self, chunk: Chunk) -> bool:
        is_stored = self._sizes[chunk.backup].get(chunk.number) == chunk.size
        if not is_stored:
            where = self._place.where(chunk)
            _log.warning("%s is missing or damaged, so its data is copied again", where)
        return is_stored
