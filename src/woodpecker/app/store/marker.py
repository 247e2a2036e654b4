"""The markers that identify a store (keys ``woodpecker.json`` and ``meta/store``).

The object store and the metadata store each hold a marker with the same id. This reveals at once
when a bucket is paired with the wrong metadata, or when two stores share one root.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.waves import both
from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from woodpecker.log.formats import keys, records
from woodpecker.log.formats.records import StoreMarker
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.storage.base import ObjectStore

METADATA_KEY = keys.METADATA_MARKER
TRIES = 5


async def check_store(
    objects: ObjectStore,
    metadata: MetadataStore,
    *,
    new_id: str,
    may_create: bool,
    before_creating: Callable[[], Awaitable[None]] | None = None,
) -> StoreMarker:
    """Check that objects and metadata belong to one store, and create it if both are empty.

    Args:
        before_creating: is awaited before a new store is begun, and raises to prevent that.

    Returns: the marker in the metadata.

    Raises:
        NotFound: there is no store and none may be created.
        InvalidRequest: the two belong to different stores, hold something else, or were written by
            a newer version.
        Unavailable: one of them is unreachable.
    """
    for _ in range(TRIES):
        in_objects = await store_at(objects)
        marker = await _in_metadata(metadata)
        in_metadata = None if marker is None else marker.store_id
        if marker is not None and in_objects == in_metadata:
            return marker
        _refuse_strangers(objects, metadata, in_objects, in_metadata)
        if not may_create:
            raise NotFound(
                f"there is no Woodpecker store at {objects.url}: select your store with --store or WOODPECKER_STORE, "
                "or create one by running `woodpecker up` or creating a log"
            )
        await _refuse_occupied(objects)
        if in_metadata is None:
            if before_creating is not None:
                await before_creating()
            await _put_metadata(metadata, new_id)
        else:
            await _refuse_other_root(objects, metadata)
            await _put_objects(objects, in_metadata)
    raise Unavailable(f"{objects.url}: the store could not be set up; try again")


async def check_existing_store(objects: ObjectStore, metadata: MetadataStore) -> StoreMarker:
    """Like ``check_store``, but create nothing, and usually take a single round trip."""
    in_objects, marker = await both(store_at(objects), _in_metadata(metadata))
    if marker is not None and marker.store_id == in_objects:
        return marker
    # Only reads in order can tell a store that is being created from the wrong metadata.
    return await check_store(objects, metadata, new_id="", may_create=False)


async def check_metadata(metadata: MetadataStore, store_id: str) -> StoreMarker:
    """Check that the metadata belongs to store ``store_id``, and return its marker.

    Raises: InvalidRequest, Unavailable.
    """
    marker = await _in_metadata(metadata)
    if marker is None or marker.store_id != store_id:
        found = marker and marker.store_id
        raise InvalidRequest(
            f"the metadata at {metadata.url} belongs to store {found}, but the nodes that were asked serve store "
            f"{store_id}: use the metadata= that they use"
        )
    return marker


async def store_id_in(metadata: MetadataStore) -> str:
    """Return the id of the store with this metadata. Raises: Unavailable."""
    marker = await _in_metadata(metadata)
    return "" if marker is None else marker.store_id


async def lost_marker(objects: ObjectStore, metadata: MetadataStore) -> StoreMarker | None:
    """Return the marker that the metadata should have, if only the objects have one."""
    if await _in_metadata(metadata) is not None or (store_id := await store_at(objects)) is None:
        return None
    return StoreMarker(store_id=store_id)


async def restore_marker(objects: ObjectStore, metadata: MetadataStore) -> bool:
    """Pair rebuilt metadata with its objects, and return whether that was necessary."""
    if (marker := await lost_marker(objects, metadata)) is not None:
        await metadata.put(METADATA_KEY, records.encode_store_marker(marker), expect=None)
    return marker is not None


async def allow_indexing(metadata: MetadataStore) -> None:
    """Make ``sealing=auto`` the default of new logs, for clients that connect from now on [L36].

    Raises: Unavailable, OutcomeUnknown.
    """
    await _change(metadata, lambda marker: replace(marker, sealing="auto"))


async def store_race_result(metadata: MetadataStore, *, has_failed: bool) -> None:
    """Make the clients that connect from now on refuse to write, or end that [C1103].

    Raises: Unavailable, OutcomeUnknown.
    """
    await _change(metadata, lambda marker: replace(marker, failed_race=has_failed))


async def has_failed_race(metadata: MetadataStore) -> bool:
    """Return whether writers are refused because of a race. Raises: Unavailable."""
    marker = await _in_metadata(metadata)
    return marker is not None and marker.failed_race


def refuse_failed_race(marker: StoreMarker, url: str) -> None:
    """Raise InvalidRequest if the store's bucket is known to let two writers win [C1103]."""
    if marker.failed_race:
        raise InvalidRequest(
            f"{url} has accepted two simultaneous writes of one key, so it can lose acknowledged "
            "data and may only be read. Move the store with `woodpecker backup`, or upgrade that "
            "server and run `woodpecker doctor`"
        )


async def _change(metadata: MetadataStore, change: Callable[[StoreMarker], StoreMarker]) -> None:
    while record := await metadata.get(METADATA_KEY):
        marker = records.decode_store_marker(record.value, where=f"{metadata.url}#{METADATA_KEY}")
        if (changed := change(marker)) == marker:
            return
        value = records.encode_store_marker(changed)
        with suppress(Conflict):
            await metadata.put(METADATA_KEY, value, expect=record.version)


def _refuse_strangers(
    objects: ObjectStore,
    metadata: MetadataStore,
    in_objects: str | None,
    in_metadata: str | None,
) -> None:
    if in_objects is None:
        return
    if in_metadata is None:
        raise InvalidRequest(
            f"{objects.url} belongs to a store whose metadata is not at {metadata.url}: pass the metadata= that the "
            "store was made with. If that metadata is lost for good, `woodpecker repair` rebuilds it from the data"
        )
    raise InvalidRequest(
        f"two stores with one root: {objects.url} is store {in_objects}, but the metadata at {metadata.url} belongs "
        f"to store {in_metadata}; give each store a root of its own"
    )


async def store_at(objects: ObjectStore) -> str | None:
    """Return the id of the store that owns these objects, or None if there is no marker.

    Raises:
        Unavailable: the object store is unreachable.
        InvalidRequest, NotFound: the credentials or the bucket were refused.
    """
    try:
        data, _ = await objects.get(keys.STORE_MARKER)
    except NotFound:
        return None
    where = f"{objects.url}/{keys.STORE_MARKER}"
    return records.decode_store_marker(data, where=where).store_id


async def _in_metadata(metadata: MetadataStore) -> StoreMarker | None:
    record = await metadata.get(METADATA_KEY)
    if record is None:
        return None
    where = f"{metadata.url}#{METADATA_KEY}"
    return records.decode_store_marker(record.value, where=where)


async def _refuse_occupied(objects: ObjectStore) -> None:
    """Refuse to create a store in a location that holds something else."""
    async for page in objects.list(""):
        strangers = [i.key for i in page if not i.key.startswith(("meta/", "probe/"))]
        # If the marker exists by now, another client has just created the store.
        if strangers and await store_at(objects) is None:
            raise InvalidRequest(
                f"{objects.url} is not a Woodpecker store and is not empty (it holds "
                f"{strangers[0]!r}): use an empty directory or prefix"
            )


async def _refuse_other_root(objects: ObjectStore, metadata: MetadataStore) -> None:
    """Refuse to pair metadata that lists logs with an empty root, which would lose their data."""
    if await metadata.list(keys.LOGS, limit=1) and await store_at(objects) is None:
        raise InvalidRequest(
            f"the metadata at {metadata.url} belongs to a store whose objects are not at {objects.url}: use the URL "
            "that the store was made with"
        )


async def _put_metadata(metadata: MetadataStore, store_id: str) -> None:
    value = records.encode_store_marker(StoreMarker(store_id=store_id, sealing="auto"))
    try:
        await metadata.put(METADATA_KEY, value, expect=None)
    except Conflict, OutcomeUnknown:
        return  # The caller reads the marker again and learns the outcome.


async def _put_objects(objects: ObjectStore, store_id: str) -> None:
    marker = StoreMarker(store_id=store_id, notes_journals=True)
    try:
        await objects.create(keys.STORE_MARKER, records.encode_store_marker(marker))
    except AlreadyExists, OutcomeUnknown:
        return
