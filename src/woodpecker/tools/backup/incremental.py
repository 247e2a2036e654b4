"""Backs a store up to a place, and sends only what the store's last backup there lacks [C241]."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, replace
from functools import partial

from woodpecker.app.store.marker import store_id_in
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, Unavailable, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.environment import Environment
from woodpecker.log.export.export import ExportReport
from woodpecker.log.formats import keys
from woodpecker.log.upkeep.deletion import GRAVE_MS
from woodpecker.streaming.codec.records import BROADCAST_PREFIXES, is_content
from woodpecker.tools.backup.chunks import ChunkOutput, UploadFailed, Uploads
from woodpecker.tools.backup.copying import Target, copy_store, note_success
from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.core import place_format as form
from woodpecker.tools.backup.core.catalog import Chunk, Finished, Running
from woodpecker.tools.backup.index import Backup, Index, Meter, Origin, Told, encode_index
from woodpecker.tools.backup.place import CHUNKS_AT_ONCE, UNREADABLE, BackupRepository
from woodpecker.tools.backup.problems import advice_for, as_one, texts_of

PATIENCE_S = 10.0
DAY_MS = 86_400_000
DIVERGED = (
    "the store lacks data that backup %s has of it, so it may be an older copy. Its backups now "
    "count as those of another store, and the earlier ones stay until you delete them"
)

_log = logging.getLogger("woodpecker.backup")


async def back_up_to(
    client: Client,
    place: BackupRepository,
    told: Told,
    *,
    is_full: bool = False,
    meter: Meter | None = None,
    on_listed: Callable[[Finished], None] = lambda _: None,
) -> Finished:
    """Add a backup of all logs and channels to a place, while they are in use.

    Args:
        is_full: copy everything, and share nothing with earlier backups.
        on_listed: receives the backup once the place lists it, even if it lacks something.

    Raises:
        InvalidRequest: the place holds something else, or cannot be written.
        Corrupt, NotFound, Unavailable: the backup lacks something, or has failed.

    Cancellation: harms no finished backup. A pruning removes what was written.
    """
    env, sizes = client.environment, dict[str, int]()

    def tell(name: str, report: ExportReport) -> None:
        sizes[name] = report.bytes
        told(name, report)

    await env.require_whole()
    started_ms = env.runtime.now_us() // 1000
    origin = Origin(
        store_id=await store_id_in(env.catalog.store), source=env.url, started_ms=started_ms
    )
    await place.prepare()
    async with _running(place, origin) as (running, uploads):
        copies = _Copies(place, uploads, meter, is_full=is_full)
        await copies.load_base(running.base)
        backup, problems = await copy_store(client, copies.target, tell, meter, copies.discard)
        vanished = await _vanished(env, running.base, copies.base, backup)
        history = "" if running.base is None else running.base.history
        if running.base is not None and (copies.has_diverged or vanished):
            _log.warning(DIVERGED, running.base.name)
            history = running.name
        backup = replace(backup, lacks=texts_of(problems := problems + vanished))
        origin = replace(origin, history=history, bytes=sum(sizes[name] for name in backup.logs))
        index = await uploads.add(encode_index(backup, copies.recipes, origin))
        await uploads.drain()
        finished = Finished(
            name=running.name,
            finished_ms=env.runtime.now_us() // 1000,
            logs=len(backup.logs),
            sent_bytes=uploads.sent_bytes,
            caveat=backup.caveat,
            lacks=backup.lacks,
            is_checked=True,
            index=index,
            **asdict(origin),
        )
        catalog = await place.change(partial(rules.finish, backup=finished))
    if finished not in catalog.finished:
        raise Unavailable(
            f"a pruning has removed backup {finished.name} from {place.url}. It does that if newer backups "
            "have finished first, or if a backup sent no heartbeat for an hour, so check the clocks. Back up again"
        )
    on_listed(finished)
    if problems:
        summary = f"backup {finished.name} is incomplete, and replaces no good one"
        raise as_one(summary, problems, advice_for(problems))
    await note_success(client, started_ms)
    return finished


async def _vanished(
    env: Environment, base: Finished | None, index: Index | None, backup: Backup
) -> list[WoodpeckerError]:
    """Report the records of the base that the store lacks, although a deletion leaves a tombstone."""
    if base is None or index is None:
        return []
    absent = {
        key: key
        for key in index.backup.records.keys() - backup.records.keys()
        if is_content(key) and not key.startswith(BROADCAST_PREFIXES)
    }
    if env.runtime.now_us() // 1000 - base.started_ms < GRAVE_MS - DAY_MS:
        gone = set(index.backup.logs).difference(backup.logs)
        absent |= {keys.manifest(name): f"log {name!r}" for name in gone}
    found = await in_pool(env.catalog.store.get, sorted(absent), CHUNKS_AT_ONCE)
    return [
        Corrupt(f"{absent[key]} is in backup {base.name}, and has since vanished", where=key)
        for key, record in zip(sorted(absent), found, strict=True)
        if record is None
    ]


@asynccontextmanager
async def _running(
    place: BackupRepository, origin: Origin
) -> AsyncIterator[tuple[Running, Uploads]]:
    """Keep a new backup in the catalog as running, and give it up if the block fails."""
    token = place.runtime.token()
    begin = partial(
        rules.begin,
        token=token,
        label=form.label_of(origin.started_ms),
        store_id=origin.store_id,
        source=origin.source,
        now_ms=origin.started_ms,
    )
    (running,) = (run for run in (await place.change(begin)).running if run.token == token)
    uploads = Uploads(place, running.name)
    scope = Scope(place.runtime)
    scope.loop(partial(_keep_renewing, place, running.name), "heartbeat of a backup")
    try:
        try:
            yield running, uploads
        finally:
            await scope.close()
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
    """Makes the output for each log of one backup, and collects their recipes.

    Attributes:
        base: the index of the base.
        has_diverged: whether a log lacks entries that the base has of it.
    """

    def __init__(
        self, place: BackupRepository, uploads: Uploads, meter: Meter | None, *, is_full: bool
    ) -> None:
        self.recipes: dict[str, Chunk] = {}
        self.base: Index | None = None
        self.has_diverged = False
        self._place = place
        self._uploads = uploads
        self._advance = None if meter is None else meter.advance
        self._is_full = is_full
        self._sizes: dict[str, dict[int, int]] = {}  # by backup and number

    async def load_base(self, base: Finished | None) -> None:
        """Read the index of the base, and list the chunks, so that no lost or damaged one is reused."""
        if base is None:
            return
        try:
            self.base = await self._place.index(base)
        except UNREADABLE as error:
            _log.warning("%s, so all logs are copied in full", error)
            return
        self._sizes = await self._place.chunk_sizes()
        for name, number in await self._place.marks():
            self._sizes.get(name, {}).pop(number, None)

    async def target(self, name: str) -> Target:
        base: list[form.Frame] = []
        if self.base is not None and name in self.base.recipes:
            try:
                base = await self._place.recipe(self.base.recipes[name])
            except UNREADABLE as error:
                _log.warning("%s, so log %s is copied in full", error, name)

        attempts: list[ChunkOutput] = []

        def make() -> ChunkOutput:
            def finished(recipe: Chunk) -> None:
                self.recipes[name] = recipe
                self.has_diverged |= output.has_diverged

            output = ChunkOutput(
                self._uploads, base, self._is_stored, finished, self._advance, is_full=self._is_full
            )
            if attempts:
                output.continue_after(attempts.pop())
            attempts.append(output)
            return output

        return make

    async def discard(self) -> None:
        """Forget the copies so far. A pruning deletes their chunks."""
        self.recipes.clear()

    def _is_stored(self, chunk: Chunk) -> bool:
        is_stored = self._sizes.get(chunk.backup, {}).get(chunk.number) == chunk.size
        if not is_stored:
            where = self._place.where(chunk)
            _log.warning("%s is missing or damaged, so its data is copied again", where)
        return is_stored
