"""What proves an archive object in place of a read-back, and what happens to its buffer."""

import asyncio
import random

import pytest
from tests.kit.faulty import FaultyObjectStore
from tests.unit.streaming.node.test_archive_rounds import shared_log, write_object

from woodpecker.base.host.buffer_pool import BufferPool
from woodpecker.errors import Corrupt, OutcomeUnknown
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.observability.names import Counter
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.node.archive import store
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.testing.virtual import on_virtual_time

STEP = store.STEP_BYTES
SIZES = [10, 0, STEP - 10, 0, *[3000, 3] * 100, 2 * STEP + 1, 7]
PARTS = [random.Random(size).randbytes(size) for size in SIZES]
WHOLE = b"".join(PARTS)


@pytest.fixture
def pool(monkeypatch):
    made = BufferPool(overwrites=True)
    monkeypatch.setattr(store, "BUFFERS", made)
    monkeypatch.setattr("woodpecker.log.objects.BUFFERS", made)
    return made


def give_proof(monkeypatch, proof, before_sending=lambda _: None):
    """Make the store vouch for whatever it is sent."""

    async def create_checked(self, key, data, *, long_lived=False):
        before_sending(data)
        await self.create(key, data)
        return proof == "checksum"

    async def checks_writes(_):
        return proof == "sync"

    monkeypatch.setattr(FaultyObjectStore, "create_checked", create_checked)
    monkeypatch.setattr(FaultyObjectStore, "checks_writes", checks_writes)


class Tally:
    def __init__(self):
        self.proofs = []

    def count(self, name, n=1, **labels):
        if name is Counter.STORE_PROOFS:
            self.proofs.append(labels["proof"])


def filled(new):
    new.parts += PARTS
    new.size_bytes = len(WHOLE)
    return new


async def stream_object(member, new, parts):
    async def stream():
        for part in parts:
            yield part

    leader = member.leader
    new.size_bytes = sum(map(len, parts))
    pace = ArchivePace(leader.runtime, leader.context.archive_budget, Work.MERGING)
    await leader.archive.write_stream(new, stream(), pace, may_go_cold=False)


def stored(cluster):
    return [one.data for key, one in cluster.bucket.objects.items() if "/archive/" in key]


def is_read_back(member):
    return any(op == "get" and "/archive/" in key for op, key in member.site.on_objects.requests)


@pytest.mark.parametrize("proof", ["read_back", "checksum", "sync"])
@on_virtual_time
async def test_an_object_is_read_back_unless_the_store_proves_it(monkeypatch, pool, proof):
    give_proof(monkeypatch, proof)
    async with shared_log() as (cluster, member, _):
        tally = Tally()
        monkeypatch.setattr(member.leader.archive._objects._env.observer, "count", tally.count)
        for _ in range(2):
            with member.leader.archive.new_object() as new:
                await write_object(member, filled(new))
            assert new.stored is not None
        assert stored(cluster) == [WHOLE, WHOLE]
        assert is_read_back(member) == (proof == "read_back")
        assert tally.proofs == [proof, proof]
        assert pool.new_bytes < 2 * len(WHOLE), "the second object has reused the buffer"


@pytest.mark.parametrize("proof", ["read_back", "checksum", "sync"])
@on_virtual_time
async def test_a_streamed_object_is_read_back_unless_it_was_synced(monkeypatch, proof):
    give_proof(monkeypatch, proof)
    async with shared_log() as (cluster, member, _):
        with member.leader.archive.new_object() as new:
            await stream_object(member, new, PARTS)
        assert stored(cluster) == [WHOLE]
        assert is_read_back(member) == (proof != "sync")


@pytest.mark.parametrize("at", [0, STEP, len(WHOLE) - 1])
@pytest.mark.parametrize("proof", ["read_back", "checksum", "sync"])
@on_virtual_time
async def test_an_object_whose_buffer_was_reused_too_early_is_not_recorded(monkeypatch, proof, at):
    def overwrite(data):
        data.obj[at] ^= 1

    give_proof(monkeypatch, proof, overwrite)
    async with shared_log() as (_, member, _):
        with member.leader.archive.new_object() as new, pytest.raises(Corrupt, match="its bytes"):
            await write_object(member, filled(new))
        assert new.stored is None


@on_virtual_time
async def test_a_streamed_object_whose_part_was_reused_too_early_is_not_recorded(monkeypatch):
    write_stream = MemoryObjectStore.write_stream

    async def overwriting(self, key, parts):
        async def overwritten():
            async for part in parts:
                part[-1] ^= 1
                yield part

        return await write_stream(self, key, overwritten())

    give_proof(monkeypatch, "sync")
    async with shared_log() as (cluster, member, _):
        monkeypatch.setattr(MemoryObjectStore, "write_stream", overwriting)
        with member.leader.archive.new_object() as new, pytest.raises(Corrupt, match="in memory"):
            await stream_object(member, new, [bytearray(WHOLE)])
        assert (new.stored, stored(cluster)) == (None, [])


@on_virtual_time
async def test_the_buffer_of_an_upload_that_timed_out_is_never_reused(monkeypatch, pool):
    failures = [OutcomeUnknown("no answer")]

    def fail_once(_):
        if failures:
            raise failures.pop()

    give_proof(monkeypatch, "checksum", fail_once)
    async with shared_log() as (cluster, member, _):
        with member.leader.archive.new_object() as new:
            await write_object(member, filled(new))
        assert stored(cluster) == [WHOLE]
        assert pool.size_bytes == 0 < pool.new_bytes


@on_virtual_time
async def test_the_buffer_of_a_cancelled_upload_is_never_reused(monkeypatch, pool):
    async def hang(*_, **__):
        await asyncio.Event().wait()

    monkeypatch.setattr(FaultyObjectStore, "create_checked", hang)
    async with shared_log() as (_, member, _):
        with member.leader.archive.new_object() as new, pytest.raises(TimeoutError):
            await asyncio.wait_for(write_object(member, filled(new)), 1)
        assert pool.size_bytes == 0 < pool.new_bytes
