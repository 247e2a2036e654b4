"""A transport that forgets to say who is calling admits nobody."""

import asyncio
from contextvars import Context
from types import SimpleNamespace

import pytest

from woodpecker.base.security.keyring import Keyring
from woodpecker.streaming import requests
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.transport.services import Services, StreamKind
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


def guarded(served):
    async def serve(request):
        served.append(request)

    server = SimpleNamespace(
        assign=serve, discover=serve, produce=serve, consume=serve, status=serve
    )
    runtime = VirtualRuntime()
    authorizer = Authorizer(Keyring(runtime=runtime), runtime, users.with_user(Rules(), "ann"))
    return Services(handler=server, manager=server, assignment=server, authorizer=authorizer)


@on_virtual_time
async def test_no_request_is_answered():
    served = []
    answer = guarded(served).answer(requests.DeleteChannel(name="orders", request="r"))
    with pytest.raises(LookupError, match="principal"):
        await asyncio.create_task(answer, context=Context())
    assert served == []


@pytest.mark.parametrize("kind", StreamKind)
@on_virtual_time
async def test_no_stream_is_served(kind):
    with pytest.raises(LookupError, match="principal"):
        Context().run(guarded([]).stream, kind)
