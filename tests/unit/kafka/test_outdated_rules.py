"""A member that cannot read the access rules serves users only for a while [C1015]."""

import asyncio
from unittest.mock import patch

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request

import woodpecker as wp
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.auth.authorizer import INSIDE, Principal
from woodpecker.streaming.codec.records import ACCESS
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Who
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time

MINUTE_S = 60


async def refuse():
    raise wp.Unavailable("the store is unreachable")


async def hang():
    await asyncio.Event().wait()


def rules_out_of_reach(trouble):
    real = StreamRecords.load

    async def load(records, key, *args):
        return await (trouble() if key is ACCESS else real(records, key, *args))

    return patch.object(StreamRecords, "load", load)


@pytest.mark.parametrize("trouble", [refuse, hang])
@on_virtual_time
async def test_users_wait_once_the_rules_are_too_old(trouble):
    async with a_service() as service:
        await service.connect().create("pay")
        grants = [users.make_grant("write", "pay")]
        await AccessRecords(service.records, service.runtime).change(
            lambda old: users.with_user(old, "pay", certificate="pay", grants=grants)
        )
        await asyncio.sleep(5)
        authorizer = service.context.authorizer
        principal = Principal(who=Who(user="pay"), certificate="pay")

        def connect():
            client = service.connect()
            client._connection.session.principal = principal
            return client

        with rules_out_of_reach(trouble):
            await asyncio.sleep(9 * MINUTE_S)
            assert (await connect().produce("pay", batch(b"1"))).error_code == Error.NONE
            rechecks = []
            authorizer.watch(lambda: rechecks.append(authorizer.is_current(principal)))
            await asyncio.sleep(2 * MINUTE_S)
            assert rechecks == [False]
            assert authorizer.refusal(Action.WRITE, "pay", principal).kind is ErrorCode.UNAVAILABLE
            assert authorizer.refusal(Action.WRITE, "pay", INSIDE) is None
            with pytest.raises(Refused) as refused:
                authorizer.admit("", "", names=["pay"])
            assert refused.value.refusal.kind is ErrorCode.UNAVAILABLE
            (late := connect()).send(produce_request("pay", batch(b"2")))
            await asyncio.sleep(1)
            assert late.is_closing()
        await asyncio.sleep(MINUTE_S)
        assert (await connect().produce("pay", batch(b"3"))).base_offset == 1


@on_virtual_time
async def test_an_open_service_does_not_wait_for_its_rules():
    async with a_service() as service:
        await service.connect().create("pay")
        with rules_out_of_reach(refuse):
            await asyncio.sleep(11 * MINUTE_S)
            assert (await service.connect().produce("pay", batch(b"1"))).error_code == Error.NONE
