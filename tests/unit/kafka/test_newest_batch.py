"""The shortcut to a partition's newest batch gives either nothing, or what a full read gives."""

import asyncio
import random
from contextlib import AsyncExitStack, suppress
from itertools import product

import pytest
from tests.seeds import seeds
from tests.unit.kafka.service_kit import a_store
from tests.unit.kafka.test_one_start import ARCHIVED_S, Topic

from woodpecker.kafka.wire.errors import KafkaRefusal
from woodpecker.testing.virtual import on_virtual_time

AGE_S = ARCHIVED_S + 30


async def shortcuts_taken(partition):
    """Compare both ways to read the last offsets, and return how often the shortcut applied."""
    count = 0
    for offset, committed in product(range(partition.end - 4, partition.end + 2), (False, True)):
        if (found := partition.fetch_newest(offset, committed=committed)) is not None:
            assert found == await partition.fetch(offset, 1, 1_000, committed=committed)
            count += 1
    return count


@pytest.mark.parametrize("seed", seeds(6, slow=14))
@on_virtual_time
async def test_it_agrees_with_a_full_read_whatever_has_happened(seed):
    chance, is_open = random.Random(seed), False
    async with a_store() as store, AsyncExitStack() as stack:
        topic = Topic(store, stack)
        await topic.restart(retention_age_s=AGE_S)
        await topic.send("Kafka", [b"a", b"b"])
        assert await shortcuts_taken(topic.partition) == 2
        for _ in range(12):
            match chance.choice(["Kafka"] * 4 + ["native", "txn", "txn", "delete", "wait"]):
                case "txn" if is_open:
                    await chance.choice([topic.txns.commit, topic.txns.abort])(1)
                    is_open = False
                case "txn":
                    await topic.txns.write(1, b"t")
                    is_open = True
                case "delete":
                    with suppress(KafkaRefusal):
                        await topic.partition.delete_records(topic.partition.end - 1)
                case "wait" if not is_open:
                    await asyncio.sleep(chance.choice([ARCHIVED_S, AGE_S + 1]))
                    # The server closes a connection that is idle for long.
                    topic.kafka = topic.service.connect()
                case "Kafka" | "native" as kind:
                    await topic.send(kind, [b"x"] * chance.randint(1, 3))
            await shortcuts_taken(topic.partition)
