"""The values behind the golden files: one of each format, with every field and column in use.

Values never change once their file is checked in: a new case gets a new name.
"""

from collections.abc import Callable
from dataclasses import asdict, dataclass, replace

from tests.compatibility.golden import (
    archive_samples,
    broadcast_samples,
    condition_samples,
    delay_samples,
    group_samples,
    growth_samples,
    hold_samples,
    idleness_samples,
    journal_sample,
    link_samples,
    mirror_samples,
    moved_group_samples,
    owner_samples,
    part_samples,
    queue_samples,
    redrive_samples,
    share_samples,
    split_samples,
    start_samples,
    stream_samples,
    subscription_samples,
    txn_samples,
)
from tests.compatibility.golden.access_samples import (
    ACCESS_RULES,
    GROUP_RULES,
    ISSUER_KEYS,
    MODE_QUOTA_RULES,
    READ_QUOTA_RULES,
)
from tests.compatibility.golden.catalog_samples import (
    CATALOG_HEAD,
    CATALOG_PAGE,
    CUT,
    ERASURE,
    PINNED_PCHANNEL,
    RECREATED_VCHANNEL,
    RESTORE,
    RESTORED_LOG,
    SWEEPING_HEAD,
    TOMBSTONE,
    TOPIC_DEFAULTS,
)
from tests.kit.conformance import replica_requests

from woodpecker.log.formats import endmark, records
from woodpecker.log.formats.block import PackedBlock, pack
from woodpecker.log.formats.sealed import IndexBuilder, encode_tail
from woodpecker.log.rules.batcher import BatchMark, Draft
from woodpecker.log.rules.channel_snapshots import Head, Listing, Owner, SnapshotPosition
from woodpecker.log.rules.guests import Guest, GuestSnapshot
from woodpecker.log.rules.ids import ZERO_DIGEST, Kind, State
from woodpecker.log.rules.manifest import (
    Anchor,
    Claim,
    End,
    Ensemble,
    FileLocation,
    Manifest,
    Member,
    Options,
    PageRef,
    Sealed,
    Segment,
)
from woodpecker.log.rules.membership import Load, NodeRecord, NodeState
from woodpecker.log.rules.node_disk import DiskState
from woodpecker.log.rules.pairing import Pairing
from woodpecker.log.rules.proofs import Tokens
from woodpecker.log.rules.register import (
    BatchResult,
    DropProducer,
    EndLog,
    GrantProducer,
    ProducerState,
    Register,
)
from woodpecker.log.rules.snapshots import StoredSnapshot
from woodpecker.log.rules.standby import Heartbeats
from woodpecker.streaming.codec import records as stream_records
from woodpecker.streaming.codec.broadcast_origin import with_origin
from woodpecker.streaming.codec.checkpoint import encode_checkpoint
from woodpecker.streaming.codec.column import encode_column
from woodpecker.streaming.codec.forks import encode_fork
from woodpecker.streaming.codec.needs import encode_needs
from woodpecker.streaming.codec.origins import encode_origin
from woodpecker.streaming.codec.replicas import encode_head, encode_replica
from woodpecker.streaming.core.access.acls import Acl, Operation, Resource
from woodpecker.streaming.core.access.grants import LoginHold, Rules
from woodpecker.streaming.core.backup.history import Fork
from woodpecker.streaming.core.backup.notes import AccessNote, SettingsNote
from woodpecker.streaming.core.backup.stamps import StampRecord
from woodpecker.streaming.core.records import KafkaBroker, KafkaBrokers, TopicDefaults
from woodpecker.streaming.core.splits.needs import Needs

LOG_ID = "0123456789abcdef" * 2
TOKEN = "fedcba9876543210" * 2
DIGEST = "00112233445566778899aabbccddeeff"


def draft_of(payloads: list[bytes], base_seq: int = 0) -> Draft:
    """A draft that holds ``payloads`` and nothing else."""
    draft = Draft(base_seq)
    draft.payloads = list(payloads)
    draft.payload_bytes = sum(map(len, payloads))
    return draft


def full_draft(base_seq: int = 1000) -> Draft:
    """A draft with every column."""
    draft = draft_of([b"first", b"", b"third " * 20, bytes(range(256))], base_seq)
    draft.headers = [(), ((b"k", b"v"), (b"k", b""), (b"", b"w")), (), ((b"trace", b"\x00\xff"),)]
    draft.timestamps = [1_700_000_000_000_000, 1_700_000_000_000_000, 1_700_000_000_000_007, 2**62]
    draft.batches = [
        BatchMark(
            first=0, count=2, producer="prodücer", producer_epoch=3, sequence=17, column=b"c\0"
        ),
        BatchMark(first=3, count=1, column=b"opaque"),
    ]
    draft.controls = [GrantProducer(id="a", epoch=2), DropProducer(id="b"), EndLog()]
    return draft


def packed(
    draft: Draft, *, number: int = 0, prev: bytes = bytes(16), compression: str = "none"
) -> PackedBlock:
    """A block of segment 7, epoch 3."""
    return pack(
        draft,
        log_id=LOG_ID,
        segment_id=7,
        epoch=3,
        number=number,
        prev_digest=prev,
        base_timestamp_us=1_700_000_000_000_000,
        lac=draft.base_seq - 1,
        compression=compression,
    )


def plain_blocks() -> list[PackedBlock]:
    """Three blocks in a chain; the second has no entry."""
    control = draft_of([], base_seq=2)
    control.controls = [GrantProducer(id="p", epoch=1)]
    blocks = [packed(draft_of([b"a", b"bc"]))]
    blocks.append(packed(control, number=1, prev=blocks[-1].header.digest))
    blocks.append(packed(draft_of([b"def"], base_seq=2), number=2, prev=blocks[-1].header.digest))
    return blocks


REGISTER = Register(
    ended=True,
    producers=(
        ("a", ProducerState(epoch=2)),
        (
            "prodücer",
            ProducerState(
                epoch=3,
                last_sequence=17,
                results=(
                    BatchResult(sequence=16, seq=900, count=5),
                    BatchResult(sequence=17, seq=1000, count=2),
                ),
                timestamp_us=1_700_000_000_000_000,
            ),
        ),
    ),
)


def sealed_object(*, padding: int = 0) -> bytes:
    """The blocks of ``plain_blocks`` sealed, each followed by ``padding`` zero bytes."""
    builder, data = IndexBuilder(), bytearray()
    blocks = plain_blocks()
    for block in blocks:
        builder.add(block.header, len(data))
        data += bytes(block.buffer) + bytes(padding)
    last_us = blocks[-1].last_timestamp_us
    tail = encode_tail(builder, REGISTER, last_timestamp_us=last_us, offset=len(data))
    return bytes(data + tail)


def index_object() -> bytes:
    """The index of ``plain_blocks``, which is their sealed object without the blocks.

    Index objects came with feature level 5.
    """
    return sealed_object()[sum(len(block.buffer) for block in plain_blocks()) :]


SEGMENT = Segment(
    id=7,
    kind=Kind.FILE,
    state=State.SEALED,
    epoch=3,
    token=TOKEN,
    base_seq=0,
    prev_digest=ZERO_DIGEST,
    storage=1,
    place=FileLocation(host="host", boot="boot", buffer="buffer"),
    end=End(block=2, seq=3, digest=DIGEST),
    sealed=Sealed(key="the/key", size=4096, checksum=DIGEST),
    bytes=1234,
    first_timestamp_us=1_700_000_000_000_000,
    last_timestamp_us=1_700_000_000_000_001,
    opened_at_ms=1_700_000_000_000,
    closed_at_ms=1_700_000_000_001,
)

OPEN_SEGMENT = Segment(
    id=8,
    kind=Kind.OBJECT,
    state=State.OPEN,
    epoch=4,
    token=TOKEN,
    base_seq=3,
    prev_digest=DIGEST,
)

PAGE_REF = PageRef(
    key="pages/key",
    level=1,
    first_segment=0,
    last_segment=6,
    base_seq=0,
    end_seq=3,
    bytes=99,
    last_timestamp_us=1_700_000_000_000_000,
    digest=DIGEST,
)

MANIFEST = Manifest(
    name="orders",
    log_id=LOG_ID,
    created_at_ms=1_700_000_000_000,
    nonce=TOKEN,
    epoch=4,
    token=TOKEN,
    claim=Claim(number=12, holder="node-1"),
    options=Options(
        mode=Kind.OBJECT, compression="zstd", retention_age_s=86_400, sealing="rewrite"
    ),
    attributes={"owner": "Zoë"},
    storages=("", "s3://other/prefix"),
    storage=1,
    next_segment_id=9,
    next_seq=3,
    digest=DIGEST,
    timestamp_us=1_700_000_000_000_001,
    register=REGISTER,
    anchor=Anchor(first_segment=0, seq=0, digest=ZERO_DIGEST),
    trim_point=1,
    trim_pending=2,
    pages=(PAGE_REF,),
    segments=(SEGMENT, OPEN_SEGMENT),
)

QUORUM_MANIFEST = Manifest(
    name="trades",
    log_id=LOG_ID,
    created_at_ms=1_700_000_000_000,
    epoch=1,
    token=TOKEN,
    options=Options(
        mode=Kind.QUORUM,
        sealing="rewrite",
        replicas=5,
        placement="multi-az-single-rg",
        affinity="hard",
        placement_zones="a,b,c",
        placement_groups="fast",
    ),
    next_segment_id=1,
    segments=(
        Segment(
            id=0,
            kind=Kind.QUORUM,
            state=State.OPEN,
            epoch=1,
            token=TOKEN,
            base_seq=0,
            prev_digest=ZERO_DIGEST,
            ensemble=Ensemble(
                members=(
                    Member(node="n1", incarnation=LOG_ID),
                    Member(node="n2", incarnation=TOKEN),
                ),
                acks=2,
            ),
        ),
    ),
)

COST_MANIFEST = Manifest(
    name="cheap",
    log_id=LOG_ID,
    created_at_ms=1_700_000_000_000,
    options=Options(linger_ms=5_000, max_cost_per_month=20, sealing="rewrite"),
)

# Format 3 came with feature level 5.
CLOSED = replace(
    COST_MANIFEST,
    awaited=(Member(node="n1", incarnation="1" * 32),),
    deleting=False,
    deleted_at_ms=None,
)
SERIAL = records.Serial(number=7, token="5" * 32)
PAIRING = Pairing(metadata="etcd://h1:2379,h2:2379/wal", objects="s3://bucket/wal")
INDEXED_MANIFEST = replace(
    COST_MANIFEST,
    options=Options(),
    has_indexed=True,
    segments=(
        replace(
            MANIFEST.segments[0],
            kind=Kind.OBJECT,
            place=None,
            sealed=Sealed(key="the/key.index", size=512, checksum=DIGEST, is_index=True),
        ),
    ),
)

NODE = NodeRecord(
    node="n1",
    boot=7,
    token=TOKEN,
    incarnation=LOG_ID,
    past=(DIGEST,),
    address="n1.example:7100",
    http="n1.example:7200",
    zone="a",
    group="fast",
    version="0.1.0",
    state=NodeState.DRAINING,
    is_up=False,
    beat=12345,
    load=Load(pressure=1, unsealed_segments=3, unsealed_bytes=123_456_789, is_safe=True),
    started_at_ms=1_700_000_000_000,
    beat_at_ms=1_700_000_000_001,
)

END_MARK = endmark.EndMark(log_id=LOG_ID, segment_id=7, epoch=3, token=TOKEN)
CURSOR = records.Cursor(
    position=42, generation=7, nonce=TOKEN, data=b"\x00opaque\xff", updated_at_ms=1_700_000_000_000
)
STORE_MARKER = records.StoreMarker(store_id=LOG_ID)
# The marker of a store at feature level 5.
UPGRADED_MARKER = records.StoreMarker(store_id=LOG_ID, sealing="auto")
NOTING_MARKER = records.StoreMarker(store_id=LOG_ID, notes_journals=True)
RACED_MARKER = records.StoreMarker(store_id=LOG_ID, sealing="auto", failed_race=True)
PAGE = (SEGMENT,)
UPPER_PAGE = (PAGE_REF,)


@dataclass(frozen=True, slots=True, kw_only=True)
class Golden:
    """A golden file: its name, how its bytes are made now, and the value they stand for."""

    file: str
    make: Callable[[], bytes]
    value: object


def _block(compression: str) -> Callable[[], bytes]:
    return lambda: bytes(
        packed(full_draft(), number=5, prev=b"p" * 16, compression=compression).buffer
    )


DISK = DiskState(
    node="node-1",
    incarnations=(LOG_ID, TOKEN),
    boot=9,
    scars=((3, 4096), (7, 88)),
    joints=((3, 120), (8, 999)),
    closed=(9, 8192, 1234),
)


def journal_block() -> bytes:
    """Block 5 of segment 7."""
    return bytes(packed(draft_of([b"journal", b""], base_seq=90), number=5, prev=b"p" * 16).buffer)


BINARY = [
    Golden(file="block-none.v1", make=_block("none"), value=full_draft()),
    Golden(file="block-zstd.v1", make=_block("zstd"), value=full_draft()),
    Golden(file="block-lz4.v1", make=_block("lz4"), value=full_draft()),
    Golden(file="index.v1", make=index_object, value=REGISTER),
    Golden(file="sealed.v1", make=sealed_object, value=REGISTER),
    Golden(file="sealed-in-place.v1", make=lambda: sealed_object(padding=100), value=REGISTER),
    Golden(
        file="endmark.v1",
        make=lambda: endmark.encode(log_id=LOG_ID, segment_id=7, epoch=3, token=TOKEN),
        value=END_MARK,
    ),
    Golden(
        file="journal.v1",
        make=lambda: journal_sample.journal_file(journal_block(), 5, 7),
        value=journal_sample.expected(journal_block(), 5, 7),
    ),
    Golden(
        file="stream-columns.v1",
        make=stream_samples.encode_columns,
        value=stream_samples.COLUMNS,
    ),
    # Commit 2bbd1ab first wrote this format.
    Golden(
        file="stream-broadcast-sized.v1",
        make=lambda: encode_column(stream_samples.SIZED_BROADCAST),
        value=stream_samples.SIZED_BROADCAST,
    ),
    Golden(
        file="stream-checkpoint.v1",
        make=lambda: encode_checkpoint(stream_samples.FOLD),
        value=stream_samples.FOLD,
    ),
    # The rest of this list belongs to feature level 3, as commit 3a66e54 writes it.
    Golden(
        file="stream-slice.v1", make=archive_samples.encode_slice, value=archive_samples.ENTRIES
    ),
    Golden(
        file="stream-set-member.v1",
        make=lambda: encode_column(group_samples.SET_MEMBER),
        value=group_samples.SET_MEMBER,
    ),
    Golden(
        file="stream-remove-member.v1",
        make=lambda: encode_column(group_samples.REMOVE_MEMBER),
        value=group_samples.REMOVE_MEMBER,
    ),
    Golden(
        file="stream-txn-columns.v1",
        make=lambda: stream_samples.encode_columns(txn_samples.COLUMNS),
        value=txn_samples.COLUMNS,
    ),
    Golden(
        file="stream-txn-checkpoint.v3",
        make=lambda: encode_checkpoint(txn_samples.FOLD),
        value=txn_samples.FOLD,
    ),
    # The samples of share groups and queues belong to feature level 4, as commit d1b090a writes it.
    # Those of subscriptions, mirrors, moved groups, splits and starts are as 0.2.0 writes them.
    Golden(
        file="stream-share-columns.v1",
        make=lambda: stream_samples.encode_columns(share_samples.COLUMNS),
        value=share_samples.COLUMNS,
    ),
    Golden(
        file="stream-subscription-columns.v1",
        make=lambda: stream_samples.encode_columns(subscription_samples.COLUMNS),
        value=subscription_samples.COLUMNS,
    ),
    Golden(
        file="stream-subscription-checkpoint.v5",
        make=lambda: encode_checkpoint(subscription_samples.FOLD),
        value=subscription_samples.FOLD,
    ),
    Golden(
        file="stream-mirror-columns.v1",
        make=lambda: stream_samples.encode_columns(mirror_samples.COLUMNS),
        value=mirror_samples.COLUMNS,
    ),
    Golden(
        file="stream-mirror-health-columns.v1",
        make=lambda: stream_samples.encode_columns(mirror_samples.HEALTH_COLUMNS),
        value=mirror_samples.HEALTH_COLUMNS,
    ),
    Golden(
        file="stream-revert-columns.v1",
        make=lambda: stream_samples.encode_columns(mirror_samples.REVERT_COLUMNS),
        value=mirror_samples.REVERT_COLUMNS,
    ),
    Golden(
        file="stream-mirror-checkpoint.v6",
        make=lambda: encode_checkpoint(mirror_samples.folded()),
        value=mirror_samples.folded(),
    ),
    Golden(
        file="stream-moved-group-checkpoint.v5",
        make=lambda: encode_checkpoint(moved_group_samples.folded()),
        value=moved_group_samples.folded(),
    ),
    Golden(
        file="stream-split-columns.v1",
        make=lambda: stream_samples.encode_columns(split_samples.COLUMNS),
        value=split_samples.COLUMNS,
    ),
    Golden(
        file="stream-split-checkpoint.v5",
        make=lambda: encode_checkpoint(split_samples.folded()),
        value=split_samples.folded(),
    ),
    Golden(
        file="stream-start-columns.v1",
        make=lambda: stream_samples.encode_columns(start_samples.COLUMNS),
        value=start_samples.COLUMNS,
    ),
    Golden(
        file="stream-replica.v1.json",
        make=lambda: encode_replica(replica_requests.RECORD),
        value=replica_requests.RECORD,
    ),
    Golden(
        file="stream-replica.v2.json",
        make=lambda: encode_replica(owner_samples.REPLICA),
        value=owner_samples.REPLICA,
    ),
    Golden(
        file="stream-replica-head.v1.json",
        make=lambda: encode_head(replica_requests.HEAD),
        value=asdict(replica_requests.HEAD),
    ),
    Golden(
        file="stream-hold-checkpoint.v8",
        make=lambda: encode_checkpoint(hold_samples.folded()),
        value=hold_samples.folded(),
    ),
    Golden(
        file="stream-hold-columns.v1",
        make=lambda: stream_samples.encode_columns(hold_samples.COLUMNS),
        value=hold_samples.COLUMNS,
    ),
    Golden(
        file="stream-redrive-checkpoint.v9",
        make=lambda: encode_checkpoint(redrive_samples.folded()),
        value=redrive_samples.folded(),
    ),
    Golden(
        file="stream-delay-checkpoint.v9",
        make=lambda: encode_checkpoint(delay_samples.folded()),
        value=delay_samples.folded(),
    ),
    Golden(file="stream-link-slice.v1", make=link_samples.encode_slice, value=link_samples.ENTRIES),
    Golden(
        file="stream-link-columns.v1",
        make=lambda: stream_samples.encode_columns([link_samples.COLUMN]),
        value=[link_samples.COLUMN],
    ),
    Golden(
        file="stream-link-checkpoint.v9",
        make=lambda: encode_checkpoint(link_samples.folded()),
        value=link_samples.folded(),
    ),
    Golden(
        file="stream-redrive-columns.v1",
        make=lambda: stream_samples.encode_columns(redrive_samples.COLUMNS),
        value=redrive_samples.COLUMNS,
    ),
    Golden(
        file="stream-idleness-checkpoint.v9",
        make=lambda: encode_checkpoint(idleness_samples.folded()),
        value=idleness_samples.folded(),
    ),
    Golden(
        file="stream-idleness-columns.v1",
        make=lambda: stream_samples.encode_columns(idleness_samples.COLUMNS),
        value=idleness_samples.COLUMNS,
    ),
    Golden(
        file="stream-owner-checkpoint.v9",
        make=lambda: encode_checkpoint(owner_samples.folded()),
        value=owner_samples.folded(),
    ),
    Golden(
        file="stream-owner-columns.v1",
        make=lambda: stream_samples.encode_columns(owner_samples.COLUMNS),
        value=owner_samples.COLUMNS,
    ),
    Golden(
        file="stream-guard-checkpoint.v9",
        make=lambda: encode_checkpoint(condition_samples.guarded()),
        value=condition_samples.guarded(),
    ),
    Golden(
        file="stream-finish-checkpoint.v9",
        make=lambda: encode_checkpoint(condition_samples.finished()),
        value=condition_samples.finished(),
    ),
    Golden(
        file="stream-finish-columns.v1",
        make=lambda: stream_samples.encode_columns(condition_samples.FINISH_COLUMNS),
        value=condition_samples.FINISH_COLUMNS,
    ),
    Golden(
        file="stream-guard-columns.v1",
        make=lambda: stream_samples.encode_columns(condition_samples.GUARD_COLUMNS),
        value=condition_samples.GUARD_COLUMNS,
    ),
    Golden(
        file="stream-condition-checkpoint.v8",
        make=lambda: encode_checkpoint(condition_samples.FOLD),
        value=condition_samples.FOLD,
    ),
    Golden(
        file="stream-condition-columns.v1",
        make=lambda: stream_samples.encode_columns(condition_samples.COLUMNS),
        value=condition_samples.COLUMNS,
    ),
    Golden(
        file="stream-growth-columns.v1",
        make=lambda: stream_samples.encode_columns(growth_samples.COLUMNS),
        value=growth_samples.COLUMNS,
    ),
    Golden(
        file="stream-growth-checkpoint.v7",
        make=lambda: encode_checkpoint(growth_samples.folded()),
        value=growth_samples.folded(),
    ),
    Golden(
        file="stream-queue-columns.v1",
        make=lambda: stream_samples.encode_columns(queue_samples.COLUMNS),
        value=queue_samples.COLUMNS,
    ),
    Golden(
        file="stream-queue-checkpoint.v4",
        make=lambda: encode_checkpoint(queue_samples.FOLD),
        value=queue_samples.FOLD,
    ),
    Golden(
        file="stream-policy.v1",
        make=lambda: encode_column(archive_samples.POLICY),
        value=archive_samples.POLICY,
    ),
    Golden(
        file="stream-archive-changes.v1",
        make=lambda: encode_column(archive_samples.CHANGES),
        value=archive_samples.CHANGES,
    ),
    # This belongs to feature level 10. Its sample store names the commit that wrote it.
    Golden(
        file="stream-broadcast-origin.v1",
        make=lambda: with_origin((), broadcast_samples.ORIGIN, broadcast_samples.OFFSET)[0][1],
        value=broadcast_samples.ORIGIN,
    ),
    # Commit 75a3d5b4 began to mark the batch of a broadcast with a producer epoch.
    Golden(
        file="stream-broadcast-batch.v1",
        make=broadcast_samples.mirrored_batch,
        value=broadcast_samples.ORIGIN,
    ),
]

# Reports of needs belong to feature level 5.
NEEDS = Needs(seq=120, low=85, objects={7: 4096, (1 << 63) - 1: 300})
# Versions after commit 27bd2caa write forks, at any feature level.
FORK = Fork(seq=90, last_term=3, next_term=125_000_000, offsets={1: 40, 7: 2})
# Commit 0f8e5db7 added the originals of a restored channel.
RESTORED_FORK = replace(FORK, originals={7: {2: 60, 5: 89}})
# From feature level 12, restored channels share a log.
SHARED_FORK = replace(FORK, originals={1: {3: 60}, 7: {2: 60}}, unrelated=(7,))
SHARED_LOG = replace(RESTORED_LOG, channel="", more_vcids=5)
PROOF = Tokens(tokens=(TOKEN, DIGEST))
HEARTBEATS = Heartbeats(epoch=3, sent=17, asked=48, nonce=TOKEN)
OWNER = Owner(replica="state", channel="rows", created_tick=1_700_000_000_000_000)
SNAPSHOT_HEAD = Head(
    owner=OWNER,
    snapshot=StoredSnapshot(seq=2, token=TOKEN, parts=9, digest=DIGEST),
    places=(
        SnapshotPosition(90, 1, 1_700_000_000_000_900, 80, 3, 7, OWNER.created_tick, (40, 2)),
        SnapshotPosition(0),
    ),
    messages=61,
)
LISTING = Listing(owner=OWNER, kept=(SNAPSHOT_HEAD.snapshot,))
GUEST = Guest(
    replica="search",
    channel="rows:2",
    log="saved",
    prefix=f"woodpecker.replicas/{TOKEN}.7/",
    hidden_log="stream.s7",
    is_whole=False,
    snapshots=(GuestSnapshot(number=3, size_bytes=20_000_000, saved_ms=1_790_000_000_000),),
)
SNAPSHOTS = (
    StoredSnapshot(seq=200, token=TOKEN, parts=9, digest=DIGEST),
    StoredSnapshot(seq=100, token=DIGEST, parts=1, digest=TOKEN),
)

PUBLISHED_BROKERS = KafkaBrokers(
    cluster="c" * 32,
    brokers=(KafkaBroker(number=2, node="n", addresses=(("", "h", 9092),), incarnation="a" * 32),),
)
ACCESS_NOTE = AccessNote(
    permits=("0123456789abcdef",),
    denials=(Acl(Resource.TOPIC, "cards", True, "ann", Operation.READ, True, "192.0.2.1"),),
)
SETTINGS = SettingsNote(
    kafka=KafkaBrokers(cluster="c" * 32, brokers=(KafkaBroker(number=2, node="n", addresses=()),)),
    defaults=TopicDefaults(retention_ms=86_400_000),
    splits=split_samples.LAYOUT.splits,
)
HELD_RULES = Rules(demands_secret=True, hold=LoginHold.UNKNOWN)
STAMP = StampRecord(number=7, token="a" * 32, problem="a repair has not finished")

JSON = [
    Golden(file="manifest.v1.json", make=lambda: records.encode_manifest(MANIFEST), value=MANIFEST),
    Golden(file="page.v1.json", make=lambda: records.encode_page(PAGE), value=PAGE),
    Golden(
        file="upper-page.v1.json", make=lambda: records.encode_page(UPPER_PAGE), value=UPPER_PAGE
    ),
    Golden(file="register.v1.json", make=lambda: records.encode_register(REGISTER), value=REGISTER),
    Golden(file="cursor.v1.json", make=lambda: records.encode_cursor(CURSOR), value=CURSOR),
    Golden(
        file="store.v1.json",
        make=lambda: records.encode_store_marker(STORE_MARKER),
        value=STORE_MARKER,
    ),
    Golden(
        file="store-journals.v1.json",
        make=lambda: records.encode_store_marker(NOTING_MARKER),
        value=NOTING_MARKER,
    ),
    Golden(
        file="store-race.v1.json",
        make=lambda: records.encode_store_marker(RACED_MARKER),
        value=RACED_MARKER,
    ),
    Golden(
        file="store-sealing.v1.json",
        make=lambda: records.encode_store_marker(UPGRADED_MARKER),
        value=UPGRADED_MARKER,
    ),
    Golden(
        file="manifest-quorum.v1.json",
        make=lambda: records.encode_manifest(QUORUM_MANIFEST),
        value=QUORUM_MANIFEST,
    ),
    Golden(
        file="manifest-cost.v2.json",
        make=lambda: records.encode_manifest(COST_MANIFEST),
        value=COST_MANIFEST,
    ),
    Golden(
        file="manifest-indexed.v3.json",
        make=lambda: records.encode_manifest(INDEXED_MANIFEST),
        value=INDEXED_MANIFEST,
    ),
    Golden(file="node.v1.json", make=lambda: records.encode_node(NODE), value=NODE),
    Golden(file="disk.v1.json", make=lambda: records.encode_disk(DISK), value=DISK),
    Golden(file="stream-needs.v1.json", make=lambda: encode_needs(NEEDS), value=NEEDS),
    Golden(
        file="stream-access-note.v1.json",
        make=lambda: stream_records.encode(ACCESS_NOTE, nonce="0" * 32),
        value=ACCESS_NOTE,
    ),
    # These two are new in 0.5.0, and commit 26e60957 wrote them.
    Golden(
        file="stream-settings.v1.json",
        make=lambda: stream_records.encode(SETTINGS, nonce="0" * 32),
        value=SETTINGS,
    ),
    Golden(
        file="stream-access-held.v1.json",
        make=lambda: stream_records.encode(HELD_RULES, nonce="5" * 32),
        value=HELD_RULES,
    ),
    # These two formats are new in 0.4.0.
    Golden(
        file="stream-stamp.v1.json",
        make=lambda: stream_records.encode(STAMP, nonce="5" * 32),
        value=STAMP,
    ),
    Golden(
        file="stream-origin.v1.json",
        make=lambda: encode_origin(split_samples.LAYOUT.splits[0]),
        value=split_samples.LAYOUT.splits[0],
    ),
    Golden(
        file="stream-fork-originals.v1.json",
        make=lambda: encode_fork(RESTORED_FORK),
        value=RESTORED_FORK,
    ),
    Golden(
        file="stream-fork-shared.v1.json", make=lambda: encode_fork(SHARED_FORK), value=SHARED_FORK
    ),
    Golden(
        file="stream-restored-log-shared.v1.json",
        make=lambda: stream_records.encode(SHARED_LOG, nonce="5" * 32),
        value=SHARED_LOG,
    ),
    Golden(file="stream-fork.v1.json", make=lambda: encode_fork(FORK), value=FORK),
    Golden(
        file="stream-access-owners.v5.json",
        make=lambda: stream_records.encode(owner_samples.RULES, nonce="5" * 32),
        value=owner_samples.RULES,
    ),
    Golden(
        file="stream-access-groups.v4.json",
        make=lambda: stream_records.encode(GROUP_RULES, nonce="5" * 32),
        value=GROUP_RULES,
    ),
    Golden(
        file="stream-issuer-keys.v1.json",
        make=lambda: stream_records.encode(ISSUER_KEYS, nonce="5" * 32),
        value=ISSUER_KEYS,
    ),
    Golden(
        file="stream-access.v2.json",
        make=lambda: stream_records.encode(ACCESS_RULES, nonce="5" * 32),
        value=ACCESS_RULES,
    ),
    Golden(
        file="stream-access-read-quota.v3.json",
        make=lambda: stream_records.encode(READ_QUOTA_RULES, nonce="5" * 32),
        value=READ_QUOTA_RULES,
    ),
    Golden(
        file="stream-access-mode-quota.v4.json",
        make=lambda: stream_records.encode(MODE_QUOTA_RULES, nonce="5" * 32),
        value=MODE_QUOTA_RULES,
    ),
    Golden(
        file="stream-catalog-head.v1.json",
        make=lambda: stream_records.encode(CATALOG_HEAD, nonce="5" * 32),
        value=CATALOG_HEAD,
    ),
    Golden(
        file="stream-erasure.v1.json",
        make=lambda: stream_records.encode(ERASURE, nonce="5" * 32),
        value=ERASURE,
    ),
    Golden(
        file="stream-catalog-head-sweeping.v1.json",
        make=lambda: stream_records.encode(SWEEPING_HEAD, nonce="5" * 32),
        value=SWEEPING_HEAD,
    ),
    Golden(
        file="stream-vchannel-tombstone.v1.json",
        make=lambda: stream_records.encode(TOMBSTONE, nonce="5" * 32),
        value=TOMBSTONE,
    ),
    Golden(
        file="stream-defaults.v1.json",
        make=lambda: stream_records.encode(TOPIC_DEFAULTS, nonce="5" * 32),
        value=TOPIC_DEFAULTS,
    ),
    Golden(
        file="stream-kafka-incarnation.v1.json",
        make=lambda: stream_records.encode(PUBLISHED_BROKERS, nonce="5" * 32),
        value=PUBLISHED_BROKERS,
    ),
    Golden(
        file="stream-pchannel.v2.json",
        make=lambda: stream_records.encode(PINNED_PCHANNEL, nonce="5" * 32),
        value=PINNED_PCHANNEL,
    ),
    # These two belong to feature level 10. Its sample store names the commit that wrote them.
    Golden(
        file="stream-broadcast.v2.json",
        make=lambda: stream_records.encode(broadcast_samples.BARRIER, nonce="5" * 32),
        value=broadcast_samples.BARRIER,
    ),
    Golden(
        file="stream-broadcast-expiry.v1.json",
        make=lambda: stream_records.encode(broadcast_samples.EXPIRY, nonce="5" * 32),
        value=broadcast_samples.EXPIRY,
    ),
    Golden(
        file="stream-vchannel-growing.v2.json",
        make=lambda: stream_records.encode(growth_samples.GROWING, nonce="5" * 32),
        value=growth_samples.GROWING,
    ),
    Golden(
        file="stream-layout.v1.json",
        make=lambda: stream_records.encode(split_samples.LAYOUT, nonce="5" * 32),
        value=split_samples.LAYOUT,
    ),
    Golden(
        file="stream-catalog-page.v1.json",
        make=lambda: stream_records.encode(CATALOG_PAGE, nonce="5" * 32),
        value=CATALOG_PAGE,
    ),
    Golden(
        file="stream-vchannel-recreated.v1.json",
        make=lambda: stream_records.encode(RECREATED_VCHANNEL, nonce="5" * 32),
        value=RECREATED_VCHANNEL,
    ),
    Golden(
        file="stream-cut.v1.json",
        make=lambda: stream_records.encode(CUT, nonce="5" * 32),
        value=CUT,
    ),
    Golden(
        file="stream-restore.v1.json",
        make=lambda: stream_records.encode(RESTORE, nonce="5" * 32),
        value=RESTORE,
    ),
    Golden(
        file="stream-restored-log.v1.json",
        make=lambda: stream_records.encode(RESTORED_LOG, nonce="5" * 32),
        value=RESTORED_LOG,
    ),
    Golden(
        file="heartbeats.v1.json",
        make=lambda: records.encode_heartbeats(HEARTBEATS),
        value=HEARTBEATS,
    ),
    Golden(
        file="snapshots.v1.json", make=lambda: records.encode_snapshots(SNAPSHOTS), value=SNAPSHOTS
    ),
    Golden(file="guest.v1.json", make=lambda: records.encode_guest(GUEST), value=GUEST),
    # These two are new in 0.6.0, and commit 8e9ce4ba wrote them.
    Golden(
        file="channelsnapshots.v2.json",
        make=lambda: records.encode_fenced_listing(LISTING),
        value=LISTING,
    ),
    Golden(
        file="channelsnapshots.v1.json", make=lambda: records.encode_listing(LISTING), value=LISTING
    ),
    Golden(
        file="snapshothead.v1.json",
        make=lambda: records.encode_snapshot_head(SNAPSHOT_HEAD),
        value=asdict(SNAPSHOT_HEAD),
    ),
    *(Golden(file=file, make=make, value=value) for file, make, value in part_samples.SAMPLES),
    # These three are new in 0.5.0, and commit 46d6cb33 wrote them.
    Golden(
        file="manifest-closed.v4.json", make=lambda: records.encode_manifest(CLOSED), value=CLOSED
    ),
    Golden(file="serial.v1.json", make=lambda: records.encode_serial(SERIAL), value=SERIAL),
    Golden(file="pairing.v1.json", make=lambda: records.encode_pairing(PAIRING), value=PAIRING),
    Golden(file="proof.v1.json", make=lambda: records.encode_tokens(PROOF), value=PROOF),
    # As commit 3a66e54 writes it.
    Golden(
        file="stream-checkpoints.v2.json",
        make=archive_samples.encode_checkpoints,
        value=archive_samples.CHECKPOINTS,
    ),
]
