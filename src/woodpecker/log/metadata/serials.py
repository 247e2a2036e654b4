"""Records that hold one number.

They are kept apart from manifests and markers, because an older version drops the fields that it
does not know when it rewrites one of those. Backups do not copy them.
"""

from contextlib import suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, Corrupt
from woodpecker.log.formats.records import Serial, decode_serial, encode_serial
from woodpecker.log.metadata.base import MetadataStore, Record
from woodpecker.log.metadata.cas import Swap, Write

ABSENT = Serial(number=0, token="")


async def load_serial(store: MetadataStore, key: str) -> tuple[Serial, str | None]:
    """Return a record and its version. An absent one has the number 0. Raises: Unavailable."""
    if (record := await store.get(key)) is None:
        return ABSENT, None
    return serial_in(record), record.version


def serial_in(record: Record) -> Serial:
    """Decode a record. A damaged one counts as 0, which looks old, so that a repair rewrites it."""
    try:
        return decode_serial(record.value, where=record.key)
    except Corrupt:
        return ABSENT


async def raise_serial(store: MetadataStore, runtime: Runtime, key: str, number: int) -> Serial:
    """Raise a record to at least ``number``, and return it. Raises: as ``Swap.run``."""

    def decide(found: Serial) -> Write[Serial] | None:
        new = Serial(number=number, token=runtime.token())
        return None if found.number >= number else Write(new, encode_serial(new))

    swap = Swap(
        store=store,
        runtime=runtime,
        key=key,
        read=lambda: load_serial(store, key),
        decide=decide,
        what=key,
    )
    return (await swap.run())[0]


async def clear_serial(store: MetadataStore, runtime: Runtime, key: str) -> None:
    """Remove a record or, where the store cannot, set it to 0. A concurrent write prevails."""
    found, version = await load_serial(store, key)
    with suppress(Conflict):
        if found.number and version and not await store.remove(key, expect=version):
            await store.put(
                key, encode_serial(Serial(number=0, token=runtime.token())), expect=version
            )
