"""A batch with a right checksum is refused, or every kind of reader gets past it."""

import asyncio
import random
from contextlib import suppress

import pytest
from aiokafka.record.default_records import DefaultRecordBatch
from tests.seeds import seeds
from tests.unit.kafka.batch_kit import CODECS, batch_of, compressed, record, sealed, varint
from tests.unit.kafka.reader_kit import COMPLETE, READERS, finish
from tests.unit.kafka.service_kit import a_service

from woodpecker.testing.virtual import on_virtual_time

INTS = (-(2**31), -2, -1, 0, 1, 2, 3, 7, 20, 100_000, 2**31 - 1)
LONGS = (*INTS, -(2**63), 2**63 - 1)
HEADER_VALUES = {
    "base": LONGS, "leader_epoch": INTS, "last": INTS, "base_ms": LONGS, "newest_ms": LONGS,
    "producer": LONGS, "sequence": INTS, "attributes": (*range(16), 0x10, 0x20, 0x40, -(2**15)),
}  # fmt: skip
ARCHIVED_S = 200


def odd_record(chance, delta):
    return chance.choice(
        [
            record(chance.choice(INTS)),
            record(delta, None, None),
            record(delta, delta_ms=chance.choice((*LONGS, 2**66, -(2**66)))),
            record(
                delta, headers=varint(chance.choice(INTS)) + chance.randbytes(chance.randrange(5))
            ),
            record(delta, headers=b"\x02\x1ewoodpecker.type\x02\xff"),
            varint(chance.choice(INTS)) + record(delta)[1:],
            chance.randbytes(chance.randrange(12)),
        ]
    )


def damaged(chance, data):
    at = chance.randrange(len(data) + 1)
    # Clients differ in the versions of snappy's framing that they write, and most ignore them.
    at += 8 * (data.startswith(b"\x82SNAPPY") and 8 <= at < 16)
    return chance.choice(
        [data[:at], data + b"\0", data[:at] + chance.randbytes(1) + data[at + 1 :]]
    )


def odd_batch(chance):
    """Return a batch that is odd in one or two ways."""
    codec, count = chance.choice(CODECS), chance.choice((1, 2, 3, 3, 3, 600))
    records = [record(at, b"%d" % (at % 50), b"value") for at in range(count)]
    ways = chance.sample(["record", "record", "body", "count", "field"], chance.choice((1, 1, 2)))
    if "record" in ways:
        at = chance.randrange(count)
        records[at] = odd_record(chance, at)
    body, fields = compressed(codec, b"".join(records)), {"attributes": codec}
    if "body" in ways:
        body = damaged(chance, body)
    if "count" in ways:
        count = chance.choice((count - 1, count + 1, *INTS[1:]))
    if "field" in ways:
        name = chance.choice(list(HEADER_VALUES))
        fields[name] = chance.choice(HEADER_VALUES[name])
    return sealed(body, count, **fields)


async def trusted_client(service):
    """Return a connection whose batches are no longer parsed."""
    client = service.connect()
    for codec in CODECS:
        for records in ([record(0)], [record(0), record(1)]):
            assert not (await client.produce("other", batch_of(records, codec))).error_code
    return client


async def read_in_every_way(service, last):
    found = {}
    for name, read in READERS.items():
        async with asyncio.timeout(600):
            found[name] = await read(service)
    assert all(found[name] == found["consumer"] for name in COMPLETE)
    assert found["consumer"][-1] == last


@pytest.mark.deep
@pytest.mark.parametrize("seed", seeds(1, slow=5))
@on_virtual_time
async def test_every_reader_gets_past_whatever_is_accepted(seed):
    chance = random.Random(seed)
    async with a_service() as service:
        admin = service.connect()
        for topic in ("t", "other"):
            await admin.create(topic)
        client, errors = await trusted_client(service), []
        for _ in range(30):
            errors.append((await client.produce("t", odd_batch(chance))).error_code)
            if errors[-1]:
                client = await trusted_client(service)
        assert 0 in errors
        last = await finish(service)
        await read_in_every_way(service, last)
        # The same must hold in the archive, and for what compaction makes of these batches.
        assert not (await admin.alter("t", {"cleanup.policy": "compact"})).error_code
        await asyncio.sleep(2 * ARCHIVED_S)
        await read_in_every_way(service, last)


@pytest.mark.parametrize("seed", seeds(4, fast=1, slow=6))
@on_virtual_time
async def test_a_first_batch_is_accepted_only_if_another_implementation_reads_it(seed):
    chance, accepted = random.Random(seed), 0
    async with a_service() as service:
        await service.connect().create("t")
        for _ in range(100):
            data = odd_batch(chance)
            if not (await service.connect().produce("t", data)).error_code:
                # Like Kafka, the server accepts names of headers that are not UTF-8.
                with suppress(UnicodeDecodeError):
                    offsets = [one.offset for one in DefaultRecordBatch(bytes(8) + data[8:])]
                    assert offsets == list(range(int.from_bytes(data[57:61]))), data
                    accepted += 1
    assert 0 < accepted < 100
