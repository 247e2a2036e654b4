"""The requests that need no task get the same answers as they would with one."""

import asyncio

from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka import dispatch, server
from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.session_api import ApiVersionsRequest, SaslHandshakeRequest
from woodpecker.testing.virtual import on_virtual_time

JOIN = groups_api.JoinGroupRequest(
    group_id="g", session_timeout_ms=6_000, rebalance_timeout_ms=60_000, member_id="",
    protocol_type="x", protocols=[groups_api.Protocol(name="range", metadata=b"")],
)  # fmt: skip


async def conversation():
    async with a_service() as service:
        client = service.connect()
        answers = [await client.ask(ApiVersionsRequest()) for _ in range(2)]
        answers.append(await service.connect().ask(SaslHandshakeRequest(mechanism="unknown")))
        joined = await client.ask(JOIN, 3)
        who = {"group_id": "g", "generation_id": joined.generation_id}
        who["member_id"] = joined.member_id
        await client.ask(groups_api.SyncGroupRequest(**who, assignments=[]))

        async def beat(**changes):
            answers.append(await client.ask(groups_api.HeartbeatRequest(**who | changes)))

        # Together, these outlast the session.
        for _ in range(3):
            await asyncio.sleep(4)
            await beat()
        await beat(generation_id=99)
        await beat(member_id="stranger")
        await beat(group_id="")
        await beat(group_id="other")
        service.connect().send(JOIN, 3)
        await asyncio.sleep(1)
        await beat()
        await asyncio.sleep(10)
        await beat()
        return answers


@on_virtual_time
async def test_both_ways_answer_alike(monkeypatch):
    quick = []

    def noting(context, request):
        if (answer := dispatch.answer_at_once(context, request)) is not None:
            quick.append(request.api.name)
        return answer

    monkeypatch.setattr(server, "answer_at_once", noting)
    answers = await conversation()
    assert quick == [*["ApiVersions"] * 2, "SaslHandshake", *["Heartbeat"] * 4]
    assert [one.error_code for one in answers[-2:]] == [
        Error.REBALANCE_IN_PROGRESS,
        Error.UNKNOWN_MEMBER_ID,
    ]
    monkeypatch.setattr(server, "answer_at_once", lambda *_: None)
    assert await conversation() == answers
