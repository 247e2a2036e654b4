"""Records: manifests, pages, registers, cursors, nodes, disks, store markers, proofs as readable, checked JSON.

Every record is one line ``{"woodpecker": kind, "format": n, "digest": d, "value": {...}}`` and a line
feed. The digest (XXH3-128) covers kind, format and the exact bytes of the value, so a flipped bit
anywhere is found, and a newer format is recognised although its value is not understood.

Rule for later versions: a record that uses a field this version does not know is written under a
higher format. Fields added with a default do not hinder reading what was written before.
"""

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.json import Decoder
from xxhash import xxh3_128_hexdigest

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.envelope import convert, decode, encode, invalid_contents
from woodpecker.log.rules import manifest
from woodpecker.log.rules.channel_snapshots import Head, Listing
from woodpecker.log.rules.guests import Guest
from woodpecker.log.rules.manifest import Manifest, PageRef, Segment
from woodpecker.log.rules.membership import NodeRecord
from woodpecker.log.rules.node_disk import DiskState
from woodpecker.log.rules.pairing import Pairing
from woodpecker.log.rules.proofs import Tokens
from woodpecker.log.rules.register import ProducerState, Register
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot
from woodpecker.log.rules.standby import Heartbeats

MAX_RECORD_BYTES = 1 << 20  # what a metadata store takes as one value
MAX_PAGE_BYTES = 16 << 20
MAX_REGISTER_BYTES = 64 << 20
MAX_CURSOR_DATA_BYTES = 64 << 10

_FORMATS = {  # the newest that this version reads
    "manifest": 4, "page": 1, "register": 1, "cursor": 1, "node": 1, "store": 1,
    "disk": 1, "proof": 1, "lastbackup": 1, "heartbeats": 1, "snapshots": 1, "serial": 1,
    "pairing": 1, "channelsnapshots": 1, "snapshothead": 1, "guest": 1,
}  # fmt: skip


PageItem = Segment | PageRef


@dataclass(frozen=True, slots=True, kw_only=True)
class _Page:
    """Older segments (level 0), or references to older pages (above)."""

    segments: tuple[Segment, ...] = ()
    pages: tuple[PageRef, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Cursor:
    """A named position in a log. ``position`` is the first seq that has not been processed.

    ``generation`` is the caller's fencing number, ``nonce`` is new for every write, ``data`` is opaque. ``deleted``:
    the cursor is gone; the record stays where the store cannot remove it conditionally.
    """

    position: int
    generation: int = 0
    nonce: str = ""
    data: bytes = b""
    updated_at_ms: int = 0
    deleted: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreMarker:
    """Says that a bucket or directory belongs to Woodpecker, and which store it is.

    Attributes:
        sealing: the default of that option for new logs [L36]. Only the marker in the metadata has
            it, and older versions ignore it.
        notes_journals: a version that notes its journals has created the store [C630]. Only the
            marker in the bucket has it.
        failed_race: the bucket has let two conditional writes win [C1103]. Only the marker in the
            metadata has it, and older versions ignore it.
    """

    store_id: str
    format: int = 1
    sealing: str = "rewrite"
    notes_journals: bool = False
    failed_race: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LastBackup:
    """A store's last good backup. Its age counts from its start, as that of its data does.

    ``started_ms`` is 0 if damage or a deletion has left no good one.
    """

    started_ms: int

    def age_s(self, now_us: int) -> float:
        """Return its age, which is never negative even if clocks differ."""
        return max(0.0, now_us / 1e6 - self.started_ms / 1e3)


@dataclass(frozen=True, slots=True, kw_only=True)
class Serial:
    """A number in the metadata, with a token that is new for every write."""

    number: int
    token: str


class RestoreRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Exists in a store that was restored from a backup, or is being restored [C229].

    Attributes:
        backup: identifies the backup, once it is copied. An unfinished restore then waits for its
            operator to accept ``lacks`` or to confirm the users.
        lacks: what could not be restored. Everything else was.
    """

    is_finished: bool
    backup: str = ""
    lacks: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Restore:
    """The streaming service's codec writes the record, and wraps it like all of its own."""

    record: RestoreRecord


_RESTORE = Decoder(_Restore)
_OBJECT = Decoder(dict[str, Any])
_ARRAY = Decoder(list[Any])
_MANIFEST = Decoder(Manifest)
_REGISTER = Decoder(Register)
_PAGE = Decoder(_Page)
_CURSOR = Decoder(Cursor)
_NODE = Decoder(NodeRecord)
_DISK = Decoder(DiskState)
_STORE = Decoder(StoreMarker)
_PAIRING = Decoder(Pairing)
_SERIAL = Decoder(Serial)
_TOKENS = Decoder(Tokens)
_LAST_BACKUP = Decoder(LastBackup)
_HEARTBEATS = Decoder(Heartbeats)


class _Snapshots(msgspec.Struct):
    kept: tuple[StoredSnapshot, ...]


_SNAPSHOTS = Decoder(_Snapshots)
_LISTING = Decoder(Listing)
_HEAD = Decoder(Head)
_GUEST = Decoder(Guest)


def digest_of(data: Buffer) -> str:
    """XXH3-128 of stored bytes, as kept in records and keys: 32 hex digits."""
    return xxh3_128_hexdigest(data)


def encode_manifest(value: Manifest) -> bytes:
    """Encode a manifest.

    Raises: InvalidRequest: it exceeds MAX_RECORD_BYTES or has an unsupported format.
    """
    if value.format != manifest.FORMAT:
        raise InvalidRequest(
            f"manifest format {value.format} cannot be written: this version writes {manifest.FORMAT}"
        )
    plain = msgspec.to_builtins(value)
    plain["register"] = _pack_register(value.register)
    plain["anchor"]["register"] = _pack_register(value.anchor.register)
    if value.awaited is None:
        del plain["awaited"]
    return encode("manifest", plain, MAX_RECORD_BYTES, format_number=_manifest_format(value))


def _manifest_format(value: Manifest) -> int:
    """Return the lowest format whose readers know every field that they must not ignore."""
    if value.awaits_journals:
        return 4
    if value.has_indexed:
        return 3
    return 1 if value.options.max_cost_per_month is None else 2


def decode_manifest(data: Buffer, *, where: str = "manifest") -> Manifest:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    plain = _decode("manifest", data, _OBJECT, MAX_RECORD_BYTES, where)
    try:
        plain["register"] = _unpack_register(plain["register"])
        plain["anchor"]["register"] = _unpack_register(plain["anchor"]["register"])
        # Only an older version omits this option, and it must be able to go on using the log.
        plain["options"] = {"sealing": "rewrite", **plain.get("options", {})}
    except (KeyError, TypeError, ValueError) as error:
        raise invalid_contents(where, error) from error
    return convert(plain, _MANIFEST, where)


def encode_page(items: Sequence[PageItem]) -> bytes:
    """Encode deterministically either segments (level 0) or page references (higher levels).

    Raises: InvalidRequest above MAX_PAGE_BYTES.
    """
    page = _Page(
        segments=tuple(item for item in items if isinstance(item, Segment)),
        pages=tuple(item for item in items if isinstance(item, PageRef)),
    )
    if bool(page.segments) == bool(page.pages):
        raise InvalidRequest("a page holds either segments or references to pages, at least one")
    return encode("page", msgspec.to_builtins(page), MAX_PAGE_BYTES)


def decode_page(data: Buffer, *, where: str = "page") -> tuple[PageItem, ...]:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    page = _decode("page", data, _PAGE, MAX_PAGE_BYTES, where)
    if bool(page.segments) == bool(page.pages):
        raise Corrupt(f"{where}: a page of nothing, or of segments and pages", where=where)
    return (*page.segments, *page.pages)


def encode_register(value: Register) -> bytes:
    """Encode a register deterministically. Raises: InvalidRequest above MAX_REGISTER_BYTES."""
    return encode("register", _pack_register(value), MAX_REGISTER_BYTES)


def decode_register(data: Buffer, *, where: str = "register") -> Register:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    plain = _decode("register", data, _ARRAY, MAX_REGISTER_BYTES, where)
    try:
        expanded = _unpack_register(plain)
    except (KeyError, TypeError, ValueError) as error:
        raise invalid_contents(where, error) from error
    return convert(expanded, _REGISTER, where)


def encode_cursor(value: Cursor) -> bytes:
    """Raises: InvalidRequest if ``data`` is above MAX_CURSOR_DATA_BYTES."""
    if len(value.data) > MAX_CURSOR_DATA_BYTES:
        raise InvalidRequest(
            f"cursor data of {len(value.data)} bytes: at most {MAX_CURSOR_DATA_BYTES} are allowed"
        )
    return encode("cursor", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_cursor(data: Buffer, *, where: str = "cursor") -> Cursor:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("cursor", data, _CURSOR, MAX_RECORD_BYTES, where)


def encode_node(value: NodeRecord) -> bytes:
    """Raises: InvalidRequest above MAX_RECORD_BYTES."""
    return encode("node", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_node(data: Buffer, *, where: str = "node") -> NodeRecord:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("node", data, _NODE, MAX_RECORD_BYTES, where)


def encode_disk(value: DiskState) -> bytes:
    """Encode a disk's state.

    Raises: nothing, as no node restarts often enough to reach the limit.
    """
    return encode("disk", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_disk(data: Buffer, *, where: str = "disk") -> DiskState:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    state = _decode("disk", data, _DISK, MAX_RECORD_BYTES, where)
    if not state.incarnations:
        raise Corrupt(f"{where}: a disk without an incarnation", where=where)
    return state


def encode_store_marker(value: StoreMarker) -> bytes:
    """Encode a store marker. Raises: nothing."""
    plain = msgspec.to_builtins(value)
    # All versions must write the same bytes when they mark a storage.
    if value.sealing == "rewrite":
        del plain["sealing"]
    if not value.notes_journals:
        del plain["notes_journals"]
    if not value.failed_race:
        del plain["failed_race"]
    return encode("store", plain, MAX_RECORD_BYTES)


def decode_store_marker(data: Buffer, *, where: str = "store marker") -> StoreMarker:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("store", data, _STORE, MAX_RECORD_BYTES, where)


def encode_tokens(value: Tokens) -> bytes:
    """Encode a process's tokens. Raises: nothing, because their number is bounded."""
    return encode("proof", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_tokens(data: Buffer, *, where: str = "proof") -> Tokens:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("proof", data, _TOKENS, MAX_RECORD_BYTES, where)


def decode_restore(data: Buffer, *, where: str = "restore") -> RestoreRecord:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return decode("srestore", data, _RESTORE, MAX_RECORD_BYTES, where).record


def encode_last_backup(value: LastBackup) -> bytes:
    """Encode the record of the last backup. Raises: nothing."""
    return encode("lastbackup", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_last_backup(data: Buffer, *, where: str = "last backup") -> LastBackup:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("lastbackup", data, _LAST_BACKUP, MAX_RECORD_BYTES, where)


def encode_serial(value: Serial) -> bytes:
    """Encode a serial number. Raises: nothing."""
    return encode("serial", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_serial(data: Buffer, *, where: str = "serial") -> Serial:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("serial", data, _SERIAL, MAX_RECORD_BYTES, where)


def encode_pairing(value: Pairing) -> bytes:
    """Encode the note of where the metadata is. Raises: nothing."""
    return encode("pairing", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_pairing(data: Buffer, *, where: str = "pairing") -> Pairing:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("pairing", data, _PAIRING, MAX_RECORD_BYTES, where)


def encode_heartbeats(value: Heartbeats) -> bytes:
    """Encode the record of a writer's heartbeats. Raises: nothing."""
    return encode("heartbeats", msgspec.to_builtins(value), MAX_RECORD_BYTES)


def decode_heartbeats(data: Buffer, *, where: str = "heartbeats") -> Heartbeats:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("heartbeats", data, _HEARTBEATS, MAX_RECORD_BYTES, where)


def encode_snapshots(value: Kept) -> bytes:
    """Encode a replica's list of snapshots, as the data of a cursor. Raises: nothing."""
    return encode("snapshots", msgspec.to_builtins(_Snapshots(value)), MAX_CURSOR_DATA_BYTES)


def decode_snapshots(data: Buffer, *, where: str = "snapshots") -> Kept:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("snapshots", data, _SNAPSHOTS, MAX_CURSOR_DATA_BYTES, where).kept


def encode_listing(value: Listing) -> bytes:
    """Encode the list of snapshots of a channel's replica, as the data of a cursor."""
    return encode("channelsnapshots", msgspec.to_builtins(value), MAX_CURSOR_DATA_BYTES)


def decode_listing(data: Buffer, *, where: str = "snapshots") -> Listing:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("channelsnapshots", data, _LISTING, MAX_CURSOR_DATA_BYTES, where)


def encode_fenced_listing(value: Listing) -> bytes:
    """Encode a list in a format that ``decode_listing`` refuses, also that of 0.6.0 [C1150]."""
    plain = msgspec.to_builtins(value)
    return encode("channelsnapshots", plain, MAX_CURSOR_DATA_BYTES, format_number=2)


def decode_any_listing(data: Buffer, *, where: str = "snapshots") -> Listing:
    """Do the same as ``decode_listing``, but accept a fenced list too."""
    return decode("channelsnapshots", data, _LISTING, MAX_CURSOR_DATA_BYTES, where, newest=2)


def encode_snapshot_head(value: Head) -> bytes:
    """Encode the head of a snapshot of a channel's replica. Raises: nothing."""
    return encode("snapshothead", msgspec.to_builtins(value), MAX_PAGE_BYTES)


def decode_snapshot_head(data: Buffer, *, where: str = "snapshot") -> Head:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("snapshothead", data, _HEAD, MAX_PAGE_BYTES, where)


def encode_guest(value: Guest) -> bytes:
    """Encode what a log knows of a channel's replica, as the data of a cursor."""
    return encode("guest", msgspec.to_builtins(value), MAX_CURSOR_DATA_BYTES)


def decode_guest(data: Buffer, *, where: str = "guest") -> Guest:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return _decode("guest", data, _GUEST, MAX_CURSOR_DATA_BYTES, where)


def _decode[T](kind: str, data: Buffer, decoder: Decoder[T], limit_bytes: int, where: str) -> T:
    return decode(kind, data, decoder, limit_bytes, where, newest=_FORMATS[kind])


def _pack_register(register: Register) -> list[Any]:
    """Compact form: a register may know very many producers, each with its last results."""
    return [
        register.ended,
        [[name, *_pack_producer(state)] for name, state in register.producers],
    ]


def _pack_producer(state: ProducerState) -> tuple[int, int, int, list[int]]:
    results = [n for r in state.results for n in (r.sequence, r.seq, r.count)]
    return state.epoch, state.last_sequence, state.timestamp_us, results


def _unpack_register(packed: Sequence[Any]) -> dict[str, Any]:
    ended, producers = packed
    return {
        "ended": ended,
        "producers": [
            (name, _unpack_producer(epoch, last, timestamp_us, results))
            for name, epoch, last, timestamp_us, results in producers
        ],
    }


def _unpack_producer(epoch: int, last: int, timestamp_us: int, flat: list[int]) -> dict[str, Any]:
    rows = zip(flat[::3], flat[1::3], flat[2::3], strict=True)
    return {
        "epoch": epoch,
        "last_sequence": last,
        "timestamp_us": timestamp_us,
        "results": [{"sequence": a, "seq": b, "count": c} for a, b, c in rows],
    }
