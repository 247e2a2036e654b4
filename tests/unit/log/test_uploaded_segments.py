"""A takeover's upload can be the only copy of a segment that is not yet marked as sealed [L27]."""

import asyncio
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime

import pytest
from tests.property.test_quorum_chaos import a_world

from woodpecker.errors import Corrupt, NotFound, WoodpeckerError
from woodpecker.log.rules.ids import State
from woodpecker.log.segments.quorum.reader import QuorumSource
from woodpecker.log.stores import any_copy
from woodpecker.log.write.checkpoints import register_after
from woodpecker.testing.virtual import on_virtual_time

PAYLOADS = [b"a", b"b", b"c"]


@asynccontextmanager
async def only_in_the_bucket():
    """Yield a world in which no node has the first segment, with its entries a and b."""
    async with a_world(0, 2) as world:
        first, second = world.cluster.nodes.values()
        old = await world.writer(0, producer="p")
        for sequence, payload in enumerate(PAYLOADS[:2]):
            await old.append_many([payload], sequence=sequence)
        first.crash()
        await world.log(1).recover()
        with suppress(WoodpeckerError):
            await old.close()
        for node in (first, second):
            node.crash()
            node.wipe()
            node.start()
        await asyncio.sleep(30)
        async with await world.writer(2) as new:
            await new.append(PAYLOADS[2])
        assert (await world.manifest()).segments[0].state is State.CLOSED
        yield world


@on_virtual_time
async def test_it_is_read_from_the_start():
    async with only_in_the_bucket() as world:
        assert await world.entries() == PAYLOADS


@on_virtual_time
async def test_it_is_read_from_a_time():
    async with only_in_the_bucket() as world:
        reader = world.log(3).read(datetime(2001, 1, 1, tzinfo=UTC))
        assert [entry.payload async for entry in reader] == PAYLOADS


@on_virtual_time
async def test_it_is_verified():
    async with only_in_the_bucket() as world:
        assert (await world.log(3).verify()).entries == len(PAYLOADS)


@on_virtual_time
async def test_it_is_exported(tmp_path):
    async with only_in_the_bucket() as world:
        assert (await world.log(3).export(str(tmp_path / "file"))).entries == len(PAYLOADS)


@on_virtual_time
async def test_its_producers_are_found():
    async with only_in_the_bucket() as world:
        manifest = await world.manifest()
        register = await register_after(world.site(3).env, manifest, manifest.segments[0])
        assert [name for name, _ in register.producers] == ["p"]


@on_virtual_time
async def test_verify_reports_the_loss_if_the_upload_is_gone_too():
    async with only_in_the_bucket() as world:
        objects = world.site(3).env.adapters.objects("")
        await objects.delete([key for key in world.bucket.objects if "/sealed/0" in key])
        with pytest.raises(Corrupt, match="no replica has it any more"):
            await world.log(3).verify()


@on_virtual_time
async def test_a_pass_that_loses_its_replicas_goes_on_without_repeating_a_block(monkeypatch):
    async def one_block(_source, _seq):
        yield expected[0]
        raise NotFound("no replica has it any more")

    async def read():
        source = any_copy(world.site(3).env, manifest, manifest.segments[0])
        blocks = [block async for block in source.blocks(0)]
        await source.close()
        return blocks

    async with only_in_the_bucket() as world:
        manifest = await world.manifest()
        expected = await read()
        monkeypatch.setattr(QuorumSource, "blocks", one_block)
        numbers = [block.header.number for block in await read()]
        assert numbers == list(range(manifest.segments[0].end.block + 1))
