"""Reads the streaming service's records for a backup."""

from collections.abc import Mapping
from dataclasses import replace

from woodpecker.log.metadata.base import MetadataStore
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.channels.reconciling import ALIVE
from woodpecker.streaming.core.channels.tombstones import tombstone_of
from woodpecker.streaming.core.cluster.election import NOBODY
from woodpecker.streaming.core.records import (
    Assignment,
    Life,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord, child_record, holders_of
from woodpecker.streaming.metadata.catalog import stored_channels
from woodpecker.streaming.metadata.store import StreamRecords

LISTED_AT_ONCE = 1_000

Values = Mapping[str, bytes]  # The records of the streaming service, by key.


async def read_values(records: StreamRecords, earlier: Values) -> dict[str, bytes]:
    """Read the service's records, without most tombstones if the channels have a snapshot.

    A channel that is in ``earlier`` is read even if it has been deleted since.
    """
    store, table = records.store, codec.VCHANNELS
    found = await _listed(store, codec.ROOT, skipped=table.prefix)
    found = _children_of(layout_of(found)) | found
    wanted = [codec.name_of(key, table) for key in earlier if key.startswith(table.prefix)]
    channels = await stored_channels(records, wanted)
    if channels is None:
        return found | await _listed(store, table.prefix)
    return found | {table.key(name).path: encoded(channel) for name, channel in channels.items()}


def _children_of(layout: LayoutRecord) -> dict[str, bytes]:
    """Return the first record of each child, which the coordinator may not have written yet [C217]."""
    holders = holders_of(layout)
    children = (child_record(holders, split) for split in layout.splits)
    return {codec.PCHANNELS.key(record.name).path: encoded(record) for record in children}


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


def contents_of(values: Values) -> dict[str, bytes]:
    """Return what the records say about the stored data, regardless of who serves it."""
    found = {key: value for key, value in values.items() if codec.is_content(key)}
    return found | {key: b"" for key in found if key.startswith(codec.PCHANNELS.prefix)}


def without_addresses(key: str, value: bytes) -> bytes:
    if key == codec.COORDINATOR.path:
        leader = codec.decode(value, codec.COORDINATOR.type, where=key)
        return encoded(replace(leader, holder=NOBODY, address=""))
    if key == codec.KAFKA_BROKERS.path:
        known = codec.decode(value, codec.KAFKA_BROKERS.type, where=key)
        brokers = tuple(replace(broker, addresses=()) for broker in known.brokers)
        return encoded(replace(known, brokers=brokers))
    return value


def merged_values(before: Values, after: Values) -> dict[str, bytes]:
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
                record = decoded(value, codec.PCHANNELS, key)
                record = replace(record, state=Assignment.UNASSIGNED, owner=None, former=())
                merged[key] = encoded(record)
        elif key == codec.LAYOUT.path:
            merged[key] = encoded(replace(layout_of(after), attempts=(), cancelled=()))
        elif key == codec.COUNTERS.path:
            counters = codec.decode(value, codec.COUNTERS.type, where=key)
            old = codec.decode(before.get(key, value), codec.COUNTERS.type, where=key)
            merged[key] = encoded(replace(counters, unfinished=old.unfinished))
        else:
            merged[key] = without_addresses(key, value)
    return merged


def _channel(before: Values, after: bytes, key: str) -> bytes | None:
    """Return a channel's earlier record with its later settings, unless it was deleted meanwhile.

    In that case its log may already contain the deletion. A channel that was replaced counts as
    deleted. Returns None to leave a record out, also if its log is newer than the backup.
    """
    old, now = (decoded(value, codec.VCHANNELS, key) for value in (before[key], after))
    if now.state is Life.DELETED or now.vcid != old.vcid:
        # The topic's record may have been read just before the deletion. Only a partition's
        # tombstone then keeps a restore from taking the other partitions for the whole topic.
        return (
            encoded(tombstone_of(old, now.deleted_ms)) if old.topic and old.state in ALIVE else None
        )
    if now.state is Life.DELETING:
        return after
    if codec.PCHANNELS.prefix + old.pchannel not in before:
        return None
    # The logs may already have deleted messages under the later settings, so those count.
    return encoded(
        replace(
            old,
            attributes=now.attributes,
            retention_age_s=now.retention_age_s,
            retention_bytes=now.retention_bytes,
            policy_version=now.policy_version,
            is_policy_unsettled=now.is_policy_unsettled,
        )
    )


def layout_of(values: Values) -> LayoutRecord:
    return one_of(values, codec.LAYOUT) or LayoutRecord()


def all_of[R](values: Values, table: codec.Table[R]) -> list[R]:
    found = values.items()
    return [decoded(value, table, key) for key, value in found if key.startswith(table.prefix)]


def one_of[R](values: Values, key: codec.Key[R]) -> R | None:
    value = values.get(key.path)
    return None if value is None else codec.decode(value, key.type, where=key.path)


def decoded[R](value: bytes, table: codec.Table[R], key: str) -> R:
    return codec.decode(value, table.type, where=key)


def encoded(record: object) -> bytes:
    return codec.encode(record, nonce="0" * 32)
