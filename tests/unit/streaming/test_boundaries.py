"""A boundary lies between messages, and no method takes it for the message that follows it."""

import asyncio
import copy
import operator
import pickle

import pytest
from tests.unit.streaming.replicas.kit import Rows, database, send, write_round
from tests.unit.streaming.test_conditions import begun

import woodpecker as wp
from woodpecker.streaming.codec import rows
from woodpecker.streaming.core.values import PartitionId
from woodpecker.testing.virtual import on_virtual_time

FIELDS, ORIGIN = (7, 1, 900, 5, 2), PartitionId(42, 3, 800)
# Version 0.7.0 pickled ``Position(*FIELDS).of(ORIGIN).after()`` like this.
PICKLED = bytes.fromhex(
    "8004954e000000000000008c20776f6f647065636b65722e73747265616d696e672e636f72652e76616c7565"
    "73948c08506f736974696f6e9493942981945d94284b074b024d84034b054b024b2a4b034d20038794886562"
    "2e"
)


@pytest.mark.parametrize("name", ["eq", "ne", "lt", "le", "gt", "ge"])
def test_boundaries_and_positions_compare_by_seq_and_index(name):
    compare, pairs = getattr(operator, name), [(1, 0), (1, 1), (2, 0)]
    for left in pairs:
        for right in pairs:
            assert {
                compare(first(*left, tick=5), second(*right))
                for first in (wp.Position, wp.Boundary)
                for second in (wp.Position, wp.Boundary)
            } == {compare(left, right)}
    assert {wp.Position(1, 1): "found"}[wp.Boundary(1, 1)] == "found"
    assert wp.Boundary(1, 1) != (1, 1)


@pytest.mark.parametrize("origin", [None, ORIGIN])
@pytest.mark.parametrize("kind", [wp.Position, wp.Boundary])
def test_strings_copies_and_pickles_keep_the_class(kind, origin):
    given = kind(*FIELDS).of(origin)
    for found in [
        wp.Position.from_string(given.to_string()),
        copy.copy(given),
        pickle.loads(pickle.dumps(given)),
    ]:
        assert (type(found), rows.to_wire(found), found.origin) == (kind, FIELDS, origin)


def test_a_stored_pickle_of_a_boundary_stays_one():
    found = pickle.loads(PICKLED)
    assert (type(found), found, found.origin) == (wp.Boundary, wp.Position(7, 2), ORIGIN)


def test_a_boundary_has_no_message_to_pass():
    message = wp.Position(*FIELDS)
    assert message.before().after() == message < message.after() == message.after().after()


@pytest.mark.parametrize("is_resumed", [False, True])
@on_virtual_time
async def test_a_reader_within_a_batch_has_not_seen_the_rest_of_it(is_resumed):
    async with begun() as (db, producer, _):
        writes = producer.submit(b"100", key="ann"), producer.submit(b"0", key="ann")
        seen, unseen = await asyncio.gather(*writes)
        async with db.rows.consume([unseen if is_resumed else seen]) as reader:
            if not is_resumed:
                await anext(reader)
            (since,) = await reader.positions()
        with pytest.raises(wp.Conflict) as caught:
            await producer.send(b"70", key="ann", unchanged_since=since)
        assert caught.value.position == unseen


@on_virtual_time
async def test_a_replica_does_not_wait_for_the_message_after_a_boundary():
    async with database() as db, db.rows.replica(Rows().apply) as replica:
        await write_round(db, "a", replica)
        point = await db.rows.partition(1).read_point()
        await replica.catch_up()
        for reached in (replica.positions, point, wp.Position.from_string(point.to_string())):
            await replica.wait_for(reached, timeout_s=0.5)


@on_virtual_time
async def test_a_subscription_neither_acknowledges_nor_awaits_the_message_after_a_boundary():
    async with database(1) as db, db.rows.subscribe("s") as subscription:
        await send(db.rows, "a", "b")
        _, second = await anext(subscription), await anext(subscription)
        between = second.position.before()
        with pytest.raises(wp.InvalidRequest, match="lies between messages"):
            await subscription.ack(between)

        await subscription.ack_through(between)
        await subscription.ack_through(subscription.position)
        assert subscription.position == between
        async with asyncio.timeout(0.5):
            await subscription.wait_until(between)
