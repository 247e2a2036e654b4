"""Every writer of a leader's records gets the same refusal for the same trouble."""

import pytest
from tests.unit.kafka.isolation_kit import a_topic
from tests.unit.kafka.service_kit import batch
from tests.unit.kafka.test_back_pressure import fill_the_disks

from woodpecker.errors import Fenced
from woodpecker.kafka.backend.groups import LedGroupLog
from woodpecker.kafka.backend.refusals import refused
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.txn.records import TxnForget
from woodpecker.streaming.node import sequencer
from woodpecker.testing.virtual import on_virtual_time

ERRORS = {
    "full disk": Error.LEADER_NOT_AVAILABLE,
    "full queue": Error.LEADER_NOT_AVAILABLE,
    "fenced": Error.NOT_LEADER_OR_FOLLOWER,
    "oversized": Error.INVALID_REQUEST,
}


async def error_of(work):
    with pytest.raises((Refused, KafkaRefusal)) as caught:
        await work
    error = caught.value
    return (refused(error.refusal) if isinstance(error, Refused) else error).reason


@pytest.mark.parametrize("trouble", ERRORS)
@on_virtual_time
async def test_producers_groups_transactions_and_queues_are_refused_alike(trouble, monkeypatch):
    async with a_topic() as (_, client, channel, txns):
        leader, expected = txns.leader, ERRORS[trouble]
        await client.produce("t", batch(b"a"))
        queue = await leader.queues.open(channel.vcid, "jobs", QueueSettings(), 0)
        end = leader.sequencer.fold.next_seq

        async def forget_transaction():
            leader.write_record(TxnForget(transactional_id="x"))

        with monkeypatch.context() as patch:
            if trouble == "full disk":
                fill_the_disks(patch, 60)
            elif trouble == "full queue":
                patch.setattr(leader.sequencer, "queued_bytes", 1 << 40)
            elif trouble == "fenced":
                leader.sequencer.end(Fenced("another writer has the log"))
            else:
                patch.setattr(sequencer, "COLUMN_MAX_BYTES", 1)
            offsets = {channel.vcid: Committed(offset=1, leader_epoch=0, metadata="")}
            assert await error_of(LedGroupLog(leader).commit("g", offsets)) == expected
            assert await error_of(forget_transaction()) == expected
            assert await error_of(queue.reset(1)) == expected
            # A producer's batch waits for room in the queue instead.
            if trouble != "full queue":
                assert (await client.produce("t", batch(b"b"))).error_code == expected
            assert leader.sequencer.fold.next_seq == end
