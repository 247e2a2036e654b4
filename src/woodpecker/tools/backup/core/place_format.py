"""The keys and records of a place for backups.

    woodpecker-backups.json    marker record, kind ``backupplace``
    catalog/<version>          record ``backupcatalog``; the highest version is the current one
    data/<backup>/<number>     chunk: a recipe, an index, a large object, or up to 32 MiB of a log

A backup's name is ``<date>-<time>-<number>``, in UTC. Versions have 12 digits, and the numbers of
chunks 8. No object is ever changed. A reference to a chunk is ``[backup, number, size, digest]``.

The catalog refers to each backup's index. That is the document of ``backup.json`` with the further
field ``recipes``, which refers to a recipe for each log. A recipe (record ``backuprecipe``) lists
the frames of the log's export (``log/formats/export_file.py``), with these differences:

- The BLCK frames of a segment are left out. Its SEGM frame refers to chunks that hold them, cut at
  any byte.
- The payload of an OBJC frame is the object's name. The frame refers to chunks with its data.
  An object above 64 MiB is a single chunk, which keeps the recipe of a large log short.
- The checksum in TAIL covers only the payloads in the recipe.
"""

import re
from datetime import UTC, datetime

import msgspec
from msgspec.json import Decoder

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.formats import envelope
from woodpecker.log.formats.compression import Buffer
from woodpecker.tools.backup.core.catalog import Catalog, Chunk

MARKER, CATALOG, DATA = "woodpecker-backups.json", "catalog/", "data/"
# An empty object here marks a damaged chunk, and with it the backups that need the chunk.
DAMAGED = "damaged/"
CHUNK_BYTES = 8 << 20
MAX_BYTES = 1 << 30
MARK_BYTES = 1 << 20
# Beyond this much of a log, chunks and marks are coarser, so that the recipe of 100 TB still fits.
LONG_LOG_BYTES, LONG_CHUNK_BYTES = 256 << 30, 32 << 20
# Older versions would drop what a backup lacks and which history it has, and then prune wrongly.
VERDICT_FORMAT = 2

_LABEL = "%Y%m%d-%H%M%S"
_VERSION = re.compile(r"catalog/([0-9]{12})")
_CHUNK = re.compile(r"data/([0-9]{8}-[0-9]{6}-[0-9]+)/([0-9]{8,})")


@dataclass(frozen=True, slots=True, kw_only=True)
class Version:
    """One version of the catalog. ``is_copy`` says that the version before holds the same."""

    catalog: Catalog
    is_copy: bool


class Frame(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A frame in a recipe.

    Attributes:
        etag, digest: an object's etag in the store, and the digest of its data.
        checked: the positions of those parts of an object that matched the store's own checksums.
        marks: for some blocks of a segment, their first seq and their position in its chunks.
    """

    kind: str
    payload: bytes
    chunks: tuple[Chunk, ...] = ()
    etag: str = ""
    digest: str = ""
    checked: tuple[int, ...] = ()
    marks: tuple[tuple[int, int], ...] = ()

    def changed(self, **fields: object) -> Frame:
        """Return a copy with other values in these fields."""
        return msgspec.structs.replace(self, **fields)


_MARKER_DECODER = Decoder(dict[str, object])
_VERSION_DECODER = Decoder(Version)
_RECIPE_DECODER = Decoder(list[Frame])


def label_of(now_ms: int) -> str:
    """Return the date and time with which the name of a backup begins."""
    return datetime.fromtimestamp(now_ms / 1000, UTC).strftime(_LABEL)


def started_ms_of(name: str) -> int:
    """Return the time in the name of a backup."""
    started = datetime.strptime(name.rpartition("-")[0], _LABEL).replace(tzinfo=UTC)
    return int(started.timestamp()) * 1000


def version_key(number: int) -> str:
    """The key of one version of the catalog."""
    return f"{CATALOG}{number:012d}"


def parse_version_key(key: str) -> int | None:
    """Return the number of the version at ``key``, or None for any other key."""
    found = _VERSION.fullmatch(key)
    return None if found is None else int(found[1])


def chunk_key(chunk: Chunk) -> str:
    """The key of a chunk."""
    return f"{DATA}{chunk.backup}/{chunk.number:08d}"


def mark_key(chunk: Chunk) -> str:
    """The key that marks a chunk as damaged."""
    return DAMAGED + chunk_key(chunk).removeprefix(DATA)


def parse_mark_key(key: str) -> tuple[str, int] | None:
    """Return the backup and number of the chunk that ``key`` marks, or None for any other key."""
    return parse_chunk_key(DATA + key.removeprefix(DAMAGED))


def parse_chunk_key(key: str) -> tuple[str, int] | None:
    """Return the backup and number of the chunk at ``key``, or None for any other key."""
    found = _CHUNK.fullmatch(key)
    return None if found is None else (found[1], int(found[2]))


def encode_marker() -> bytes:
    """Encode the marker, which is the same in all places."""
    return envelope.encode("backupplace", {}, MAX_BYTES)


def check_marker(data: Buffer, *, where: str) -> None:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    envelope.decode("backupplace", data, _MARKER_DECODER, MAX_BYTES, where)


def encode_version(version: Version) -> bytes:
    """Encode a version of the catalog."""
    is_plain = not any(backup.lacks or backup.history for backup in version.catalog.finished)
    number = 1 if is_plain else VERDICT_FORMAT
    return envelope.encode("backupcatalog", version, MAX_BYTES, format_number=number)


def decode_version(data: Buffer, *, where: str) -> Version:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return envelope.decode(
        "backupcatalog", data, _VERSION_DECODER, MAX_BYTES, where, newest=VERDICT_FORMAT
    )


def encode_recipe(frames: list[Frame]) -> bytes:
    """Encode the recipe of one log."""
    return envelope.encode("backuprecipe", frames, MAX_BYTES)


def decode_recipe(data: Buffer, *, where: str) -> list[Frame]:
    """Raises: Corrupt, or InvalidRequest if a newer version of Woodpecker wrote it."""
    return envelope.decode("backuprecipe", data, _RECIPE_DECODER, MAX_BYTES, where)
