"""Records of the service in the metadata store: their keys, and their bytes.

A key knows the class of its record, so what is read through it is typed. The bytes are in the envelope of
all records (woodpecker/log/formats/envelope.py), under kinds of their own.
"""

import hashlib
from typing import Any

import msgspec
from msgspec.json import Decoder

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.log.formats import envelope, keys
from woodpecker.log.formats.records import RestoreRecord
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.tokens import KeptKeys
from woodpecker.streaming.core.backup.adoption import RestoredLog
from woodpecker.streaming.core.backup.cut import CutRecord
from woodpecker.streaming.core.backup.notes import AccessNote, SettingsNote
from woodpecker.streaming.core.backup.stamps import StampRecord
from woodpecker.streaming.core.records import (
    BroadcastExpiry,
    BroadcastKey,
    BroadcastRecord,
    CatalogHead,
    CatalogPage,
    CheckpointsRecord,
    CoordinatorRecord,
    Counters,
    ErasureRecord,
    Features,
    KafkaBrokers,
    NodeRecord,
    PchannelRecord,
    Policy,
    TopicDefaults,
    VchannelRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord

MAX_RECORD_BYTES = 1 << 20  # what a metadata store takes as one value
ARCHIVE_FORMAT = 2  # of the checkpoints record of a log that has an archive
ACLS_FORMAT = 2  # of access rules with ACLs or passwords, which older commands would drop
READ_QUOTAS_FORMAT = 3  # of access rules with a quota on reading, for the same reason
LEVEL_7_FORMAT = 4  # of access rules with anything that feature level 7 adds
OWNERS_FORMAT = 5  # of access rules whose new grants to read reserve no names
PINNED_FORMAT = 2  # of a pchannel with a mode, which older commands would change or drop
OPTIONS_FORMAT = 2  # of a broadcast with options, which an older coordinator would drop
GROWING_FORMAT = 2  # of a channel whose growth is unfinished, which older commands would forget
ROOT = "stream/"
ALIVE = f"{ROOT}alive/"
# This is outside ROOT, so that no backup copies it. A restore changes the channels' records.
CATALOG = "meta/channels/"

_KINDS: dict[type[object], str] = {
    CoordinatorRecord: "scoordinator",
    NodeRecord: "snode",
    PchannelRecord: "pchannel",
    VchannelRecord: "vchannel",
    CatalogHead: "cataloghead",
    CatalogPage: "catalogpage",
    Counters: "scounters",
    Features: "sfeatures",
    Policy: "spolicy",
    TopicDefaults: "sdefaults",
    CheckpointsRecord: "checkpoints",
    BroadcastRecord: "broadcast",
    BroadcastKey: "broadcastkey",
    BroadcastExpiry: "broadcastexpiry",
    KafkaBrokers: "skafka",
    Rules: "saccess",
    KeptKeys: "issuerkeys",
    LayoutRecord: "slayout",
    CutRecord: "scut",
    ErasureRecord: "serasure",
    StampRecord: "sstamp",
    SettingsNote: "ssettings",
    AccessNote: "saccessnote",
    RestoreRecord: "srestore",
    RestoredLog: "restoredlog",
}
_NEWEST_FORMATS: dict[type[object], int] = {
    CheckpointsRecord: ARCHIVE_FORMAT,
    Rules: OWNERS_FORMAT,
    PchannelRecord: PINNED_FORMAT,
    BroadcastRecord: OPTIONS_FORMAT,
    VchannelRecord: GROWING_FORMAT,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Key[R]:
    """Where one record lies, and what it is."""

    path: str
    type: type[R]


@dataclass(frozen=True, slots=True, kw_only=True)
class Table[R]:
    """Where the records of one class lie. ``what``: of a name in it, for errors."""

    prefix: str
    type: type[R]
    what: str

    def key(self, name: str) -> Key[R]:
        """Of the record ``name``. Raises: InvalidRequest: no such name is possible."""
        return Key(path=self.prefix + check_name(name, self.what), type=self.type)


COORDINATOR = Key(path=f"{ROOT}coordinator", type=CoordinatorRecord)
COUNTERS = Key(path=f"{ROOT}counters", type=Counters)
KAFKA_BROKERS = Key(path=f"{ROOT}kafka", type=KafkaBrokers)
FEATURES = Key(path=f"{ROOT}features", type=Features)
POLICY = Key(path=f"{ROOT}policy", type=Policy)
TOPIC_DEFAULTS = Key(path=f"{ROOT}defaults", type=TopicDefaults)
CATALOG_HEAD = Key(path=f"{CATALOG}head", type=CatalogHead)
ACCESS = Key(path=f"{ROOT}access", type=Rules)
LAYOUT = Key(path=f"{ROOT}layout", type=LayoutRecord)
# These are outside ROOT too, because a backup must not copy them.
CUT = Key(path="meta/cut", type=CutRecord)
ERASURE = Key(path="meta/erasure", type=ErasureRecord)
STAMP = Key(path="meta/stamp", type=StampRecord)
RESTORE = Key(path=keys.RESTORE, type=RestoreRecord)

NODES = Table(prefix=f"{ROOT}node/", type=NodeRecord, what="node")
PCHANNELS = Table(prefix=f"{ROOT}p/", type=PchannelRecord, what="pchannel")
VCHANNELS = Table(prefix=f"{ROOT}vc/", type=VchannelRecord, what="channel")
CHECKPOINTS = Table(prefix=f"{ROOT}ckpt/", type=CheckpointsRecord, what="log id")
RESTORED_LOGS = Table(prefix=f"{ROOT}restored/", type=RestoredLog, what="pchannel")
BROADCASTS = Table(prefix=f"{ROOT}b/", type=BroadcastRecord, what="broadcast")
BROADCAST_KEYS = Table(prefix=f"{ROOT}bkey/", type=BroadcastKey, what="broadcast key")
BROADCAST_EXPIRIES = Table(prefix=f"{ROOT}bdue/", type=BroadcastExpiry, what="broadcast expiry")
BROADCAST_PREFIXES = (BROADCASTS.prefix, BROADCAST_KEYS.prefix, BROADCAST_EXPIRIES.prefix)


def is_content(path: str) -> bool:
    """Return whether a record belongs to what the service stores, rather than to its processes."""
    of_processes = (NODES.prefix, ALIVE, CHECKPOINTS.prefix, COORDINATOR.path, KAFKA_BROKERS.path)
    return path.startswith(ROOT) and not path.startswith(of_processes)


def alive(path: str) -> str:
    """Where the process that holds the record at ``path`` is announced, in etcd."""
    return ALIVE + path.removeprefix(ROOT)


def catalog_page(number: int, slot: int) -> Key[CatalogPage]:
    """Return the key of one of the two slots of a page in the snapshot of channels."""
    return Key(path=f"{CATALOG}{number}.{slot}", type=CatalogPage)


def issuer_keys(issuer: str, jwks_url: str) -> Key[KeptKeys]:
    """Return the key of an issuer's last public keys. No backup copies it, as they soon expire."""
    digest = hashlib.sha256(f"{issuer}\n{jwks_url}".encode(errors="replace")).hexdigest()
    return Key(path=f"meta/issuers/{digest[:32]}", type=KeptKeys)


def broadcast(number: int) -> Key[BroadcastRecord]:
    """Of one broadcast; ids have 20 digits, so that listings sort by them."""
    return BROADCASTS.key(f"{number:020}")


def broadcast_expiry(expiry: BroadcastExpiry) -> Key[BroadcastExpiry]:
    """Return the key of an expiry record. Listings sort them by their time."""
    return BROADCAST_EXPIRIES.key(f"{expiry.due_s:012}-{expiry.ids[0]}")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Body[R]:
    nonce: str
    record: R


# These are made on import, because msgspec can crash when two threads first describe the same class.
# mypy takes no variable as the argument of a generic class; msgspec needs the real one.
_DECODERS: dict[type[object], Decoder[Any]] = {kind: Decoder(_Body[kind]) for kind in _KINDS}  # type: ignore[valid-type]


def encode(record: object, *, nonce: str) -> bytes:
    """The bytes of one write. ``nonce``: new for each, for in buckets equal bytes are one version.

    Raises: InvalidRequest above 1 MiB.
    """
    body = _Body(nonce=nonce, record=record)
    number = ARCHIVE_FORMAT if isinstance(record, CheckpointsRecord) and record.has_archive else 1
    if isinstance(record, Rules) and record.has_acls_or_passwords:
        number = ACLS_FORMAT
    if isinstance(record, Rules) and record.has_read_quotas:
        number = READ_QUOTAS_FORMAT
    if isinstance(record, Rules) and record.has_limits_on_modes:
        number = LEVEL_7_FORMAT
    if isinstance(record, Rules) and record.has_groups_or_issuers:
        number = LEVEL_7_FORMAT
    if isinstance(record, Rules) and record.reserving is not None:
        number = OWNERS_FORMAT
    if isinstance(record, PchannelRecord) and record.mode:
        number = PINNED_FORMAT
    if isinstance(record, BroadcastRecord) and record.options is not None:
        number = OPTIONS_FORMAT
    if isinstance(record, VchannelRecord) and record.growing_to:
        number = GROWING_FORMAT
    return envelope.encode(_KINDS[type(record)], body, MAX_RECORD_BYTES, format_number=number)


def size_of(record: object) -> int:
    """Return the number of bytes that a record takes inside another one."""
    return len(msgspec.json.encode(record))


def decode[R](data: bytes, type_: type[R], *, where: str) -> R:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    newest = _NEWEST_FORMATS.get(type_, 1)
    body: _Body[R] = envelope.decode(
        _KINDS[type_], data, _DECODERS[type_], MAX_RECORD_BYTES, where, newest=newest
    )
    return body.record


def name_of[R](key: str, table: Table[R]) -> str:
    """The name that ``table.key`` made the path from. Raises: InvalidRequest."""
    if not key.startswith(table.prefix):
        raise InvalidRequest(f"{key!r} is not the key of a {table.what}")
    return key.removeprefix(table.prefix)
