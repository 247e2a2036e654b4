"""Finds the segments of one log in buckets, the buffer directory and on nodes, without a manifest."""

from contextlib import suppress
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import NotFound
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.formats.block import HEADER_BYTES, parse_header
from woodpecker.log.formats.endmark import is_mark_size
from woodpecker.log.formats.sealed import FOOTER_BYTES, parse_footer
from woodpecker.log.integrity.evidence import keeper_of
from woodpecker.log.rules.ids import ZERO_DIGEST, Kind, State
from woodpecker.log.rules.keeping import floor_of
from woodpecker.log.rules.manifest import End, Manifest, Sealed, Segment
from woodpecker.log.segments.base import begun_by
from woodpecker.log.storage.base import ObjectInfo, ObjectStore

READS_AT_ONCE = 16


@dataclass(slots=True, kw_only=True)
class Inventory:
    """What exists of a log.

    Attributes:
        copies: every form of the segments that the manifest does not show as sealed. Their sealed
            objects have no checksum yet.
        sealed_ids: all segments that have a sealed object.
        last_id: the highest id that was used.
        last_filled: the highest id of a segment whose end mark follows a block.
        floor: the nodes have released all segments below it.
        answered, silent: the nodes that did and did not respond.
    """

    copies: list[Segment] = field(default_factory=list)
    sealed_ids: set[int] = field(default_factory=set)
    last_id: int = -1
    last_filled: int = -1
    floor: int = 0
    answered: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()


async def take_inventory(env: Environment, manifest: Manifest) -> Inventory:
    """Search all of a log's storages, in every mode. This writes nothing."""
    found, first = Inventory(), floor_of(manifest, manifest.log_id)
    for storage in range(len(manifest.storages)):
        await _search_bucket(env, manifest, storage, found)
    for kind in (Kind.FILE, Kind.QUORUM):
        if (keeper := keeper_of(env, kind, manifest.storages[manifest.storage])) is not None:
            survey, segments = await keeper.discover(manifest.log_id, first)
            found.copies += [replace(segment, storage=manifest.storage) for segment in segments]
            found.last_id = max(found.last_id, survey.floor - 1)
            if survey.last is not None:
                found.last_id = max(found.last_id, survey.last)
            found.floor = max(found.floor, survey.floor)
            found.answered += survey.answered
            found.silent += survey.silent
    return found


async def _search_bucket(
    env: Environment, manifest: Manifest, storage: int, found: Inventory
) -> None:
    objects = env.adapters.objects(manifest.storages[storage])
    first, wanted = floor_of(manifest, manifest.log_id), []
    async for page in objects.list(keys.log_prefix(manifest.log_id)):
        for info in page:
            key = keys.parse_object(info.key)
            if not isinstance(key, keys.BlockKey | keys.SealedKey):
                continue
            found.last_id = max(found.last_id, key.segment_id)
            if isinstance(key, keys.SealedKey):
                found.sealed_ids.add(key.segment_id)
            elif key.number or is_mark_size(info.size):
                if key.number and is_mark_size(info.size):
                    found.last_filled = max(found.last_filled, key.segment_id)
                continue
            if key.segment_id >= first:
                wanted.append(info)
    described = await in_pool(lambda info: _describe(objects, info), wanted, READS_AT_ONCE)
    found.copies += [
        replace(segment, storage=storage) for segment in described if segment is not None
    ]


async def _describe(objects: ObjectStore, info: ObjectInfo) -> Segment | None:
    """Describe a segment by its first block or its footer, unless the listing was outdated."""
    key, where = keys.parse_object(info.key), f"{objects.url}/{info.key}"
    with suppress(NotFound):
        if not isinstance(key, keys.SealedKey):
            data, _ = await objects.get(info.key, length=HEADER_BYTES)
            return begun_by(parse_header(data, where=where), Kind.OBJECT)
        data, _ = await objects.get(info.key, start=-FOOTER_BYTES)
        footer = parse_footer(data, where=where)
        return Segment(
            id=footer.segment_id,
            # Once a segment is sealed, its kind only tells whether its blocks are padded.
            kind=Kind.FILE if footer.index_offset > footer.block_bytes else Kind.OBJECT,
            state=State.SEALED,
            epoch=footer.epoch,
            token=ZERO_DIGEST,
            base_seq=footer.base_seq,
            prev_digest=footer.prev_digest.hex(),
            end=End(block=footer.block_count - 1, seq=footer.end_seq, digest=footer.digest.hex()),
            sealed=Sealed(key=info.key, size=info.size, checksum="", is_index=key.is_index),
            bytes=footer.block_bytes,
            first_timestamp_us=footer.first_timestamp_us,
            last_timestamp_us=footer.last_timestamp_us,
        )
    return None
