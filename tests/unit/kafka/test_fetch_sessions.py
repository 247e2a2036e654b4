"""In a fetch session (KIP-227), requests and responses name only what has changed."""

import asyncio
from dataclasses import replace

from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import (
    change_rules,
    delete_records,
    errors,
    idle_consumer,
    reader_with_a_key,
    request,
)

from woodpecker.kafka.fetch import fetch_session
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import ForgottenTopic
from woodpecker.streaming.core.access import users
from woodpecker.testing.virtual import on_virtual_time


class SessionClient:
    def __init__(self, client, version=None):
        self.client, self.version, self.id, self.epoch = client, version, 0, 0

    async def ask(self, asked):
        response = await self.client.ask(
            replace(asked, session_id=self.id, session_epoch=self.epoch), self.version
        )
        assert not response.error_code
        assert response.session_id
        self.id, self.epoch = response.session_id, self.epoch + 1
        return response.responses

    async def fetch(self, offsets=(), forget=(), **options):
        forgotten = [ForgottenTopic(topic="t", partitions=forget)]
        topics = await self.ask(request(offsets, forgotten_topics_data=forgotten, **options))
        return [one for topic in topics for one in topic.partitions]


def news(found):
    return [(one.partition_index, one.high_watermark, any(one.records)) for one in found]


@on_virtual_time
async def test_after_a_full_response_only_news_is_sent():
    async with a_service() as service:
        session, admin = SessionClient(await idle_consumer(service, 3)), service.connect()
        assert news(await session.fetch([1, 1, 1])) == [(index, 1, False) for index in range(3)]
        assert await session.fetch() == []
        task = asyncio.ensure_future(session.fetch(wait_ms=5_000))
        await asyncio.sleep(0.1)
        await admin.produce("t", batch(b"new"), 1)
        assert news(await task) == [(1, 2, True)]
        assert news(await session.fetch()) == [(1, 2, True)], "until the client moves on"
        assert news(await session.fetch({1: 2})) == [(1, 2, False)]
        await delete_records(admin, 2, 1)
        assert [(one.partition_index, one.log_start_offset) for one in await session.fetch()] == [
            (2, 1)
        ]
        assert await session.fetch() == []


@on_virtual_time
async def test_partitions_can_be_added_and_forgotten():
    async with a_service() as service:
        session = SessionClient(await idle_consumer(service, 3))
        await session.fetch([0])
        assert news(await session.fetch({2: 1}, forget=[0, 7])) == [(2, 1, False)]
        assert await session.fetch(forget=[2]) == []
        await service.connect().produce("t", batch(b"new"), 2)
        assert await session.fetch() == []
        assert news(await session.fetch({2: 1})) == [(2, 2, True)]


@on_virtual_time
async def test_full_responses_take_turns_among_partitions_and_topics():
    async with a_service() as service:
        client = await idle_consumer(service, 2)
        await client.create("u")
        await client.produce("u", batch(b"old"))
        asked, session, served = request([0, 0], max_bytes=1), SessionClient(client), []
        topics = [*asked.topics, replace(request([0]).topics[0], topic="u")]
        for named in (topics, [], [], []):
            for topic in await session.ask(replace(asked, topics=named)):
                served += [(topic.topic, at) for at, _, has in news(topic.partitions) if has]
        assert served == [("t", 0), ("u", 0), ("t", 1), ("u", 0)]


@on_virtual_time
async def test_permissions_are_checked_for_partitions_that_the_request_does_not_name():
    async with a_service() as service:
        client, _, grants = await reader_with_a_key(service)
        session = SessionClient(client)
        await session.fetch([1, 1])
        await change_rules(service, lambda old: users.revoked(old, "shop", grants[:1]))
        for _ in range(2):
            assert errors(await session.fetch()) == [Error.TOPIC_AUTHORIZATION_FAILED] * 2
        await change_rules(service, lambda old: users.granted(old, "shop", grants[:1]))
        assert errors(await session.fetch()) == [0, 0]


@on_virtual_time
async def test_a_wrong_session_or_epoch_is_refused():
    async def error(client, **numbers):
        return (await client.ask(request([], **numbers))).error_code

    async with a_service() as service:
        client = await idle_consumer(service)
        session = SessionClient(client)
        await session.fetch([1, 1])
        own, unknown = {"session_id": session.id}, Error.FETCH_SESSION_ID_NOT_FOUND
        assert await error(service.connect(), session_epoch=1, **own) == unknown
        assert await error(client, session_epoch=1, session_id=session.id + 1) == unknown
        for epoch in (2, -2):
            wrong = await error(client, session_epoch=epoch, **own)
            assert wrong == Error.INVALID_FETCH_SESSION_EPOCH
        assert await session.fetch() == []
        closing = await client.ask(request([1, 1], session_epoch=-1, **own))
        assert (closing.session_id, len(closing.responses[0].partitions)) == (0, 2)
        assert await error(client, session_epoch=2, **own) == unknown


@on_virtual_time
async def test_a_client_with_too_many_partitions_continues_without_a_session(monkeypatch):
    monkeypatch.setattr(fetch_session, "SESSION_MAX_BYTES", 60)
    async with a_service() as service:
        client = await idle_consumer(service, 3)
        session = SessionClient(client)
        await session.fetch([1, 1])
        grown = await client.ask(request({2: 1}, session_id=session.id, session_epoch=1))
        assert grown.error_code == Error.FETCH_SESSION_ID_NOT_FOUND
        full = await client.ask(request([1, 1, 1], session_epoch=0))
        assert (full.session_id, errors(full.responses[0].partitions)) == (0, [0, 0, 0])
