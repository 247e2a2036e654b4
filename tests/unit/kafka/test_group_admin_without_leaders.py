"""The administration of groups while a partition has no leader."""

from dataclasses import replace

import pytest

from woodpecker.errors import NotFound, Unavailable
from woodpecker.kafka.admin.group_admin import EARLIEST, GroupAdmin
from woodpecker.kafka.wire.errors import Error, KafkaRefusal


@pytest.fixture
async def admin(address, listening):
    """The group ``g`` has offsets in both partitions of the topic ``t``."""
    await listening.context.topics.create("t", 2, {})
    async with GroupAdmin([listening.address]) as found:
        await found.reset("g", "t", EARLIEST, None, None)
        yield found


def lose_second_leader(listening):
    find = listening.context.topics.find

    async def without_leader(names, **_):
        return [
            replace(
                topic, partitions=(topic.partitions[0], replace(topic.partitions[1], leader=""))
            )
            for topic in await find(names)
        ]

    listening.context.topics.find = without_leader


def lose_store(listening):
    async def refuse(*_, **__):
        raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "the store does not answer")

    listening.context.topics.find = refuse


@pytest.mark.parametrize("lose", [lose_second_leader, lose_store])
async def test_no_partition_is_left_out_of_a_reset(admin, listening, lose):
    lose(listening)
    with pytest.raises(Unavailable, match="try again"):
        await admin.reset("g", "t", EARLIEST, None, None)


async def test_no_partition_is_left_out_of_the_lag(admin, listening):
    lose_second_leader(listening)
    with pytest.raises(Unavailable, match="try again"):
        await admin.describe("g")


async def test_one_partition_can_be_reset_while_another_has_no_leader(admin, listening):
    lose_second_leader(listening)
    assert await admin.reset("g", "t", EARLIEST, None, 0) == {("t", 0): 0}


async def test_a_missing_topic_is_not_found(admin):
    with pytest.raises(NotFound, match="no topic 'other'"):
        await admin.offsets_at("other", EARLIEST, None)
