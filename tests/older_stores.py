"""Makes a store look as if an earlier release had created it."""

from woodpecker.app.store.marker import store_at
from woodpecker.log.formats import keys, records


async def use_older_marker(objects):
    """Replace the bucket's marker with one that does not say that journals are noted."""
    marker = records.StoreMarker(store_id=await store_at(objects))
    await objects.delete([keys.STORE_MARKER])
    await objects.create(keys.STORE_MARKER, records.encode_store_marker(marker))
