"""Format 1 stays readable for ever: bytes checked in once are decoded to the values they stand for."""

from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from tests.compatibility.golden import link_samples
from tests.compatibility.golden.archive_samples import decode_checkpoints, decode_slice
from tests.compatibility.golden.broadcast_samples import origin_of_batch
from tests.compatibility.golden.journal_sample import read_journal
from tests.compatibility.golden.samples import (
    BINARY,
    DIGEST,
    JSON,
    LOG_ID,
    REGISTER,
    Golden,
    full_draft,
    plain_blocks,
)
from tests.compatibility.golden.stream_samples import decode_columns

from woodpecker.log.formats import endmark, records, sealed, snapshot_index
from woodpecker.log.formats.block import Block, parse_header
from woodpecker.log.formats.records import RestoreRecord
from woodpecker.streaming.codec import records as stream_records
from woodpecker.streaming.codec.broadcast_origin import origin_in
from woodpecker.streaming.codec.checkpoint import decode_checkpoint
from woodpecker.streaming.codec.column import decode_column
from woodpecker.streaming.codec.forks import decode_fork
from woodpecker.streaming.codec.needs import decode_needs
from woodpecker.streaming.codec.origins import decode_origin
from woodpecker.streaming.codec.replicas import decode_head, decode_replica
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.tokens import KeptKeys
from woodpecker.streaming.core.backup.adoption import RestoredLog
from woodpecker.streaming.core.backup.cut import CutRecord
from woodpecker.streaming.core.backup.notes import AccessNote, SettingsNote
from woodpecker.streaming.core.backup.stamps import StampRecord
from woodpecker.streaming.core.mirror import health
from woodpecker.streaming.core.records import (
    BroadcastExpiry,
    BroadcastRecord,
    CatalogHead,
    CatalogPage,
    KafkaBrokers,
    PchannelRecord,
    VchannelRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord

HERE = Path(__file__).parent
DECODERS: dict[str, Callable[[bytes], Any]] = {
    "manifest.v1.json": records.decode_manifest,
    "manifest-quorum.v1.json": records.decode_manifest,
    "manifest-cost.v2.json": records.decode_manifest,
    "manifest-indexed.v3.json": records.decode_manifest,
    "manifest-closed.v4.json": records.decode_manifest,
    "serial.v1.json": records.decode_serial,
    "pairing.v1.json": records.decode_pairing,
    "index.v1": lambda data: sealed.parse_index_object(data, where="index")[2],
    "node.v1.json": records.decode_node,
    "disk.v1.json": records.decode_disk,
    "heartbeats.v1.json": records.decode_heartbeats,
    "snapshots.v1.json": records.decode_snapshots,
    "guest.v1.json": records.decode_guest,
    "channelsnapshots.v1.json": records.decode_listing,
    "channelsnapshots.v2.json": records.decode_any_listing,
    # Places are equal if their seqs and indexes are, but every field counts here.
    "snapshothead.v1.json": lambda data: asdict(records.decode_snapshot_head(data)),
    "stream-replica.v1.json": decode_replica,
    "stream-replica.v2.json": decode_replica,
    "stream-access-owners.v5.json": partial(stream_records.decode, type_=Rules, where="golden"),
    "stream-replica-head.v1.json": lambda data: asdict(decode_head(data)),
    "snapshotindex.v1.json": partial(snapshot_index.decode_index, where="golden"),
    "snapshotroot.v1.json": partial(snapshot_index.decode_root, where="golden"),
    "snapshotroot-inline.v1.json": partial(snapshot_index.decode_root, where="golden"),
    "proof.v1.json": records.decode_tokens,
    "stream-access-groups.v4.json": partial(stream_records.decode, type_=Rules, where="golden"),
    "stream-issuer-keys.v1.json": partial(stream_records.decode, type_=KeptKeys, where="golden"),
    "stream-access.v2.json": partial(stream_records.decode, type_=Rules, where="golden"),
    "stream-access-read-quota.v3.json": partial(stream_records.decode, type_=Rules, where="golden"),
    "stream-access-mode-quota.v4.json": partial(stream_records.decode, type_=Rules, where="golden"),
    "stream-catalog-head.v1.json": partial(
        stream_records.decode, type_=CatalogHead, where="golden"
    ),
    "stream-catalog-head-sweeping.v1.json": partial(
        stream_records.decode, type_=CatalogHead, where="golden"
    ),
    "stream-vchannel-tombstone.v1.json": partial(
        stream_records.decode, type_=VchannelRecord, where="golden"
    ),
    "stream-catalog-page.v1.json": partial(
        stream_records.decode, type_=CatalogPage, where="golden"
    ),
    "stream-vchannel-recreated.v1.json": partial(
        stream_records.decode, type_=VchannelRecord, where="golden"
    ),
    "stream-cut.v1.json": partial(stream_records.decode, type_=CutRecord, where="golden"),
    "stream-restore.v1.json": partial(stream_records.decode, type_=RestoreRecord, where="golden"),
    "stream-restored-log.v1.json": partial(
        stream_records.decode, type_=RestoredLog, where="golden"
    ),
    "stream-needs.v1.json": decode_needs,
    "stream-fork.v1.json": decode_fork,
    "stream-fork-originals.v1.json": decode_fork,
    "stream-origin.v1.json": decode_origin,
    "stream-stamp.v1.json": partial(stream_records.decode, type_=StampRecord, where="golden"),
    "stream-kafka-incarnation.v1.json": partial(
        stream_records.decode, type_=KafkaBrokers, where="golden"
    ),
    "stream-settings.v1.json": partial(stream_records.decode, type_=SettingsNote, where="golden"),
    "stream-access-note.v1.json": partial(stream_records.decode, type_=AccessNote, where="golden"),
    "stream-access-held.v1.json": partial(stream_records.decode, type_=Rules, where="golden"),
    "journal.v1": read_journal,
    "page.v1.json": records.decode_page,
    "upper-page.v1.json": records.decode_page,
    "register.v1.json": records.decode_register,
    "cursor.v1.json": records.decode_cursor,
    "store.v1.json": records.decode_store_marker,
    "store-sealing.v1.json": records.decode_store_marker,
    "endmark.v1": endmark.parse,
    "stream-columns.v1": decode_columns,
    "stream-broadcast-sized.v1": decode_column,
    "stream-checkpoint.v1": decode_checkpoint,
    "stream-checkpoints.v2.json": decode_checkpoints,
    "stream-slice.v1": decode_slice,
    "stream-set-member.v1": decode_column,
    "stream-remove-member.v1": decode_column,
    "stream-txn-columns.v1": decode_columns,
    "stream-share-columns.v1": decode_columns,
    "stream-subscription-columns.v1": decode_columns,
    "stream-subscription-checkpoint.v5": decode_checkpoint,
    "stream-mirror-columns.v1": decode_columns,
    "stream-mirror-health-columns.v1": decode_columns,
    "stream-revert-columns.v1": decode_columns,
    "stream-mirror-checkpoint.v6": decode_checkpoint,
    "stream-split-columns.v1": decode_columns,
    "stream-split-checkpoint.v5": decode_checkpoint,
    "stream-moved-group-checkpoint.v5": decode_checkpoint,
    "stream-pchannel.v2.json": partial(stream_records.decode, type_=PchannelRecord, where="golden"),
    "stream-broadcast.v2.json": partial(
        stream_records.decode, type_=BroadcastRecord, where="golden"
    ),
    "stream-broadcast-expiry.v1.json": partial(
        stream_records.decode, type_=BroadcastExpiry, where="golden"
    ),
    "stream-broadcast-origin.v1": lambda data: origin_in(((b"woodpecker.broadcast", data),), 41),
    "stream-broadcast-batch.v1": origin_of_batch,
    "stream-layout.v1.json": partial(stream_records.decode, type_=LayoutRecord, where="golden"),
    "stream-start-columns.v1": decode_columns,
    "stream-condition-columns.v1": decode_columns,
    "stream-condition-checkpoint.v8": decode_checkpoint,
    "stream-finish-columns.v1": decode_columns,
    "stream-finish-checkpoint.v9": decode_checkpoint,
    "stream-guard-columns.v1": decode_columns,
    "stream-guard-checkpoint.v9": decode_checkpoint,
    "stream-link-slice.v1": link_samples.decode_slice,
    "stream-link-columns.v1": decode_columns,
    "stream-link-checkpoint.v9": decode_checkpoint,
    "stream-redrive-columns.v1": decode_columns,
    "stream-delay-checkpoint.v9": decode_checkpoint,
    "stream-redrive-checkpoint.v9": decode_checkpoint,
    "stream-owner-columns.v1": decode_columns,
    "stream-owner-checkpoint.v9": decode_checkpoint,
    "stream-growth-columns.v1": decode_columns,
    "stream-growth-checkpoint.v7": decode_checkpoint,
    "stream-vchannel-growing.v2.json": partial(
        stream_records.decode, type_=VchannelRecord, where="golden"
    ),
    "stream-queue-columns.v1": decode_columns,
    "stream-queue-checkpoint.v4": decode_checkpoint,
    "stream-txn-checkpoint.v3": decode_checkpoint,
    "stream-policy.v1": decode_column,
    "stream-archive-changes.v1": decode_column,
}


def ids(golden: Golden) -> str:
    return golden.file


@pytest.mark.parametrize("golden", [*BINARY, *JSON], ids=ids)
def test_files_exist_and_every_file_belongs_to_a_sample(golden: Golden) -> None:
    assert (HERE / golden.file).is_file(), "run tests/compatibility/golden/make_new.py"
    known = {item.file for item in [*BINARY, *JSON]}
    assert {path.name for path in HERE.glob("*.v*")} == known


@pytest.mark.parametrize(
    "golden", [item for item in [*BINARY, *JSON] if item.file in DECODERS], ids=ids
)
def test_old_bytes_mean_what_they_meant(golden: Golden) -> None:
    assert DECODERS[golden.file]((HERE / golden.file).read_bytes()) == golden.value


# what compressors write may change with their versions; what they wrote must stay readable
@pytest.mark.parametrize(
    "golden", [item for item in BINARY if not item.file.endswith(("zstd.v1", "lz4.v1"))], ids=ids
)
def test_binary_formats_are_written_as_ever(golden: Golden) -> None:
    assert golden.make() == (HERE / golden.file).read_bytes()


def test_a_register_is_written_as_ever_because_sealed_objects_hold_one() -> None:
    assert records.encode_register(REGISTER) == (HERE / "register.v1.json").read_bytes()


@pytest.mark.parametrize("compression", ["none", "zstd", "lz4"])
def test_old_blocks_mean_what_they_meant(compression: str) -> None:
    block = Block.parse((HERE / f"block-{compression}.v1").read_bytes())
    draft = full_draft()
    header = block.header
    assert (header.log_id, header.segment_id, header.epoch, header.number) == (LOG_ID, 7, 3, 5)
    assert (header.base_seq, header.count, header.lac) == (1000, 4, 999)
    assert header.prev_digest == b"p" * 16
    assert block.payloads == draft.payloads
    assert block.headers == draft.headers
    assert block.timestamps is not None
    assert block.timestamps.tolist() == draft.timestamps
    assert list(block.batches) == draft.batches
    assert list(block.controls) == draft.controls


@pytest.mark.parametrize(("file", "padding"), [("sealed.v1", 0), ("sealed-in-place.v1", 100)])
def test_old_sealed_objects_mean_what_they_meant(file: str, padding: int) -> None:
    data = (HERE / file).read_bytes()
    footer = sealed.parse_footer(data, object_bytes=len(data))
    index = sealed.parse_index(data[footer.index_offset : footer.register_offset], footer)
    register = sealed.parse_register(data[footer.register_offset : -sealed.FOOTER_BYTES], footer)
    blocks = plain_blocks()
    assert register == REGISTER
    assert (footer.base_seq, footer.end_seq, footer.block_count) == (0, 3, 3)
    assert footer.digest == blocks[-1].header.digest
    offset = 0
    for i, block in enumerate(blocks):
        assert (index.offsets[i], index.sizes[i]) == (offset, len(block.buffer))
        assert parse_header(data[offset:]) == block.header
        offset += len(block.buffer) + padding


def test_the_stored_marks_of_a_mirror_still_ask_for_a_comparison_of_keys() -> None:
    columns = decode_columns((HERE / "stream-mirror-health-columns.v1").read_bytes())
    stored = [one.body.complete_ms for one in columns]
    assert [health.decode(one).is_marked for one in stored] == [False, True, True, True, False]
    assert [health.decode(one).complete_ms for one in stored] == [0, 0, 0, 0, 10**12]
    assert stored[:3] == [health.BEGUN, health.mark_for(0), health.mark_for(5_000_000_004)]


def test_samples_use_every_field_of_a_closed_segment() -> None:
    page = (HERE / "page.v1.json").read_bytes()
    assert DIGEST.encode() in page
    assert b"null" not in page
