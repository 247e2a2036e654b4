"""Opens the place at a URL, and keeps places and stores apart."""

import os
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path, PurePosixPath

from woodpecker.app.store.directory import OBJECTS_DIR
from woodpecker.app.store.urls import as_url
from woodpecker.base.host.system import refuse_on_windows
from woodpecker.base.runtime.file_pool import run_on_path
from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.formats.keys import STORE_MARKER
from woodpecker.log.storage.base import ObjectStore
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.cloud_config import store_address
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.log.storage.url import StoreSettings, parse_store_url
from woodpecker.tools.backup.index import INDEX
from woodpecker.tools.backup.place import BackupRepository

STORAGE_MARKERS = "stores/"


@asynccontextmanager
async def open_place(
    url: str, *, writes: bool = False, creates: bool = False, runtime: Runtime | None = None
) -> AsyncIterator[BackupRepository]:
    """Open a place. Its URL takes the same options as that of a store.

    Args:
        writes: backups will be removed.
        creates: a backup will be added, so the place need not exist.

    Raises:
        NotFound: there is no place at this URL.
        InvalidRequest: the URL is invalid, or a new place would lie inside a store.
    """
    settings, runtime = _settings(url), runtime or SystemRuntime()
    objects = _objects(settings, runtime, read_only=not (writes or creates))
    try:
        place = BackupRepository(objects, runtime, settings.url)
        if creates:
            await _refuse_stores_around(settings, runtime)
        elif not await place.exists():
            raise await _no_place(place, settings)
        yield place
    finally:
        await objects.close()


async def refuse_store_inside(store: str, place: str) -> None:
    """Raise InvalidRequest if a store at the first URL would lie in the place at the second."""
    if as_url(store).startswith(("wp:", "memory:")):
        return
    inner, outer = [await _resolved(parse_store_url(as_url(url))) for url in (store, place)]
    around = [store_address(parent, os.environ) for parent in _with_parents(inner)]
    if store_address(outer, os.environ) in around:
        raise InvalidRequest(
            f"the store {inner.url} would lie among the backups in {outer.url}: choose another --store"
        )


async def refuse_inside_store(directory: Path, runtime: Runtime) -> None:
    """Raise InvalidRequest if the directory of a single backup would lie in a store."""
    await _refuse_stores_around(parse_store_url(as_url(directory)), runtime)


def _settings(url: str) -> StoreSettings:
    if as_url(url).lower().startswith(("memory:", "wp:")):
        raise InvalidRequest(
            f"{as_url(url).partition(':')[0]}:// cannot hold backups: use a bucket's URL or file:///dir"
        )
    return parse_store_url(as_url(url))


def _objects(settings: StoreSettings, runtime: Runtime, *, read_only: bool) -> ObjectStore:
    if settings.scheme != "file":
        return CloudObjectStore(settings, runtime)
    if not read_only:
        refuse_on_windows("a place for backups in a directory", "use a bucket, or a plain path")
    # Unlike in a store, there is no folder in between, so a copy of a bucket's place is a place.
    return LocalObjectStore(settings.path, runtime, read_only=read_only)


async def _no_place(place: BackupRepository, settings: StoreSettings) -> NotFound:
    if settings.scheme == "file" and await place.objects.head(INDEX):
        return NotFound(
            f"{place.url} is a single backup, and only backups that were made to a URL can be "
            "listed, verified or pruned: to use or test it, restore it into a new store by its "
            f"plain path, with `woodpecker restore {shlex.quote(settings.path)}`"
        )
    return NotFound(f"there are no backups at {place.url}: check the URL")


async def _refuse_stores_around(settings: StoreSettings, runtime: Runtime) -> None:
    """Backups that lie in a store would be lost or deleted together with it."""
    for around in _with_parents(await _resolved(settings)):
        is_store = False
        # The credentials may be valid only for the place itself.
        with suppress(OSError, InvalidRequest, NotFound):
            is_store = await _is_store(around, runtime)
        if is_store:
            relation = "is" if around.url == settings.url else f"lies inside {around.url}, which is"
            raise InvalidRequest(
                f"{settings.url} {relation} a Woodpecker store: keep backups apart from it, "
                "preferably in another bucket"
            )


def _is_local_store(settings: StoreSettings) -> bool:
    objects = Path(settings.path, OBJECTS_DIR)
    is_storage = any(_is_id(path.name) for path in objects.glob(f"{STORAGE_MARKERS}*"))
    return is_storage or (objects / STORE_MARKER).is_file()


async def _is_store(settings: StoreSettings, runtime: Runtime) -> bool:
    if settings.scheme == "file":
        return await run_on_path(Path(settings.path), lambda: _is_local_store(settings))
    objects = CloudObjectStore(settings, runtime)
    try:
        if await objects.head(STORE_MARKER):
            return True
        # A log can keep its segments at another URL than its store's, which is then marked so.
        async with closing(objects.list(STORAGE_MARKERS)) as pages:
            page = await anext(pages, None) or ()
        return any(_is_id(info.key.removeprefix(STORAGE_MARKERS)) for info in page)
    finally:
        await objects.close()


def _is_id(name: str) -> bool:
    return len(name) == 32 and not name.strip("0123456789abcdef")


async def _resolved(settings: StoreSettings) -> StoreSettings:
    if settings.scheme != "file":
        return settings
    path = Path(settings.path)
    return replace(settings, path=await run_on_path(path, lambda: os.path.realpath(path)))


def _with_parents(settings: StoreSettings) -> list[StoreSettings]:
    path = PurePosixPath(settings.path)
    return [
        replace(settings, path=str(ancestor) if ancestor.parts else "")
        for ancestor in (path, *path.parents)
    ]
