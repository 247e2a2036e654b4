"""An idle topic costs a Fetch as little as an idle partition, and its cached response is never wrong."""

import asyncio
import random
import sys
from contextlib import contextmanager, nullcontext
from dataclasses import replace

import pytest
from tests.seeds import seeds
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_fetch import KEY, change_rules, errors, request
from tests.unit.kafka.test_fetch_sessions import SessionClient

from woodpecker.kafka.wire import records_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import FetchRequest, FetchTopic, ForgottenTopic
from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest
from woodpecker.streaming.core.access import users
from woodpecker.streaming.node.quotas import FETCHER_MS
from woodpecker.testing.virtual import on_virtual_time

MANY = 200
NOT_COUNTED = ("asyncio", "tests", "woodpecker.testing")


def fetch_of(offsets, **options):
    """A Fetch for ``offsets``, which are by topic and partition."""
    by_topic = {}
    for (name, index), offset in offsets.items():
        by_topic.setdefault(name, {})[index] = offset
    topics = [replace(request(one).topics[0], topic=name) for name, one in by_topic.items()]
    return replace(request([], **options), topics=topics)


def by_partition(topics):
    return {(one.topic, part.partition_index): part for one in topics for part in one.partitions}


async def add_user(service, *patterns):
    grants = [users.make_grant(right, one) for one in patterns for right in ("read", "manage")]
    await change_rules(
        service,
        lambda old: users.granted(
            users.with_key(users.with_user(old, "shop"), "shop", KEY, 0), "shop", grants
        ),
    )


def connect_as_user(service, name="shop"):
    client = service.connect()
    client._connection.session.principal = service.context.authorizer.plain(name, KEY)
    return client


@contextmanager
def counting_bytecodes(counts):
    def on_step(frame, event, _):
        # The simulated event loop would hide a part of the difference.
        frame.f_trace_opcodes = not frame.f_globals.get("__name__", "").startswith(NOT_COUNTED)
        counts[-1] += event == "opcode"
        return on_step

    counts.append(0)
    before = sys.gettrace()
    sys.settrace(on_step)
    try:
        yield
    finally:
        sys.settrace(before)


async def cost_of_a_message(consumer, producer, offsets, *, has_session):
    """Count the server's bytecodes for a Fetch that waits, and for the Produce that ends the wait."""
    named, counts, session_id = offsets, [], 0
    for turn, (name, index) in enumerate(list(offsets)[::25]):
        numbers = {"session_id": session_id, "session_epoch": turn} if has_session else {}
        fetch = consumer.frame(fetch_of(named, wait_ms=5_000, **numbers))
        produce = producer.frame(produce_request(name, batch(b"new"), index=index))
        with counting_bytecodes(counts) if turn > 1 else nullcontext():
            consumer.send_bytes(fetch)
            await asyncio.sleep(0.001)
            producer.send_bytes(produce)
            await asyncio.sleep(0.02)
        await producer.answer(records_api.ProduceRequest)
        response = await consumer.answer(FetchRequest)
        found = by_partition(response.responses)
        assert [key for key, one in found.items() if any(one.records)] == [(name, index)]
        offsets[name, index] += 1
        session_id = response.session_id
        named = {(name, index): offsets[name, index]} if has_session else offsets
    # The service's periodic work falls into some of the turns.
    return min(counts)


@pytest.mark.deep
@pytest.mark.parametrize("has_users", [False, True])
@on_virtual_time
async def test_many_idle_topics_cost_at_most_twice_as_much_as_many_idle_partitions(has_users):
    async with a_service() as service:
        names = [f"topic-{number}" for number in range(MANY)]
        await service.native.create_channels(names)
        await service.connect().create("wide", partitions=MANY)
        topics = {(name, 0): 0 for name in names}
        partitions = {("wide", index): 0 for index in range(MANY)}
        if has_users:
            await add_user(service, "*")
            await change_rules(
                service, lambda old: users.granted(old, "shop", [users.make_grant("write", "*")])
            )
            await service.set_quota("*", read_bytes_s=1 << 30)
        for has_session in (False, True):
            costs = []
            for offsets in (topics, partitions):
                pair = [connect_as_user(service) if has_users else service.connect() for _ in "ab"]
                costs.append(await cost_of_a_message(*pair, offsets, has_session=has_session))
                pair[0].close()
            assert 0 < costs[0] <= 2 * costs[1], f"{has_session=}"


@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize("change", ["revoke", "delete", "log in"])
@on_virtual_time
async def test_a_change_reaches_an_idle_topic_at_once_and_spares_the_others(change, has_session):
    async with a_service() as service:
        await service.native.create_channels(["a", "b"])
        await add_user(service, "a", "b")
        client, admin = connect_as_user(service), connect_as_user(service)
        session, asked = SessionClient(client), fetch_of({("a", 0): 0, ("b", 0): 0})

        async def fetch(asked):
            if not has_session:
                return by_partition((await client.ask(asked)).responses)
            return by_partition(
                await session.ask(replace(asked, topics=[]) if session.id else asked)
            )

        for _ in range(3):
            assert not any(errors((await fetch(asked)).values()))
        assert len(client._connection.session.idle_partitions.topics) == 2
        expected = Error.UNKNOWN_TOPIC_OR_PARTITION
        if change == "delete":
            await admin.ask(DeleteTopicsRequest(topic_names=["b"], timeout_ms=1000))
        elif change == "revoke":
            grants = [users.make_grant(right, "b") for right in ("read", "manage")]
            await change_rules(service, lambda old: users.revoked(old, "shop", grants))
        else:
            grants = [users.make_grant("read", "a")]
            await change_rules(service, lambda old: users.with_user(old, "other"))
            await change_rules(service, lambda old: users.with_key(old, "other", KEY, 0))
            await change_rules(service, lambda old: users.granted(old, "other", grants))
            await fetch(asked)
            client._connection.session.principal = service.context.authorizer.plain("other", KEY)
        for _ in range(2):
            found = await fetch(asked)
            assert {key: one.error_code for key, one in found.items() if one.error_code} == {
                ("b", 0): expected
            }


@on_virtual_time
async def test_a_consumer_of_an_idle_topic_keeps_its_place_in_a_quota():
    async with a_service() as service:
        await service.native.create_channels(["a"])
        await service.set_quota("a", consumers=1)
        client, asked = service.connect(), fetch_of({("a", 0): 0}, wait_ms=5_000)
        for _ in range(int(FETCHER_MS / 5_000) + 3):
            assert errors((await client.ask(asked)).responses[0].partitions) == [0]
        refused = await service.connect().ask(asked)
        assert errors(refused.responses[0].partitions) == [Error.POLICY_VIOLATION]


@pytest.mark.parametrize("version", [11, 12])
@pytest.mark.parametrize("seed", seeds(1, fast=1))
@on_virtual_time
async def test_connections_with_cached_topics_get_what_a_new_connection_gets(seed, version):
    rng, names = random.Random(seed), ["a", "bb", "ccc", "dddd"]
    async with a_service() as service:
        for name in names:
            await service.connect().create(name, partitions=2)
        await add_user(service, *names)
        writing = [users.make_grant("write", "*")]
        await change_rules(service, lambda old: users.granted(old, "shop", writing))
        admin, plain = connect_as_user(service), connect_as_user(service)
        session = SessionClient(connect_as_user(service), version)
        offsets = {(name, index): 0 for name in names for index in range(2)}
        told, known = {}, {}
        for _ in range(60):
            (name, index), draw = rng.choice([*offsets]), rng.random()
            if draw < 0.3:
                await admin.produce(name, batch(b"new"), index)
            elif draw < 0.4:
                one = records_api.DeleteRecordsPartition(partition_index=index, offset=-1)
                topics = [records_api.DeleteRecordsTopic(name=name, partitions=[one])]
                await admin.ask(records_api.DeleteRecordsRequest(topics=topics, timeout_ms=1000))
            elif draw < 0.5:
                reading = [users.make_grant("read", name)]
                change = users.granted
                if reading[0] in service.context.authorizer.rules.users["shop"].grants:
                    change = users.revoked
                await change_rules(service, lambda old, f=change, g=reading: f(old, "shop", g))
            elif draw < 0.55:
                await admin.ask(DeleteTopicsRequest(topic_names=[name], timeout_ms=1000))
                await admin.create(name, partitions=2)
            asked = {key: offsets[key] for key in rng.sample([*offsets], 8) if rng.random() < 0.95}
            whole = fetch_of(dict(sorted(asked.items(), key=lambda one: one[0][1])))
            whole.topics.insert(rng.randrange(3), FetchTopic(topic=name, partitions=[]))
            expected = (await connect_as_user(service).ask(whole, version)).responses
            assert (await plain.ask(whole, version)).responses == expected

            gone = [ForgottenTopic(topic=t, partitions=[i]) for t, i in told if (t, i) not in asked]
            news = {key: offset for key, offset in asked.items() if told.get(key) != offset}
            known |= by_partition(await session.ask(fetch_of(news, forgotten_topics_data=gone)))
            told = asked
            assert {key: known[key] for key in asked} == by_partition(expected)
            for key in asked:
                if known[key].error_code == Error.OFFSET_OUT_OF_RANGE:
                    offsets[key] = (await admin.offset(key[0], -1, key[1])).offset
                elif any(known[key].records):
                    offsets[key] = known[key].high_watermark
