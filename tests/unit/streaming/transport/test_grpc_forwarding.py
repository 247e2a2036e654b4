"""A forwarded call has the identity of its first caller, if a member forwards it."""

import pytest

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.keyring import Keyring
from woodpecker.streaming.auth.authorizer import (
    PRINCIPAL,
    Authorizer,
    Principal,
    on_behalf_of_caller,
)
from woodpecker.streaming.core.access.grants import ANYBODY, MEMBER, Who
from woodpecker.streaming.requests import DeleteCursor, Done
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.services import Services

SECRET = Access(secret=b"only we know")


class Handler:
    async def handle(self, _request):
        self.principal = PRINCIPAL.get()
        return Done()


# These are as many groups as fit into a token.
CROWD = Who(user="@pods/a", groups=frozenset(f"@pods/ö&={number}" for number in range(1_050)))


@pytest.mark.parametrize("who", [Who(user="team:zoë&member=1"), CROWD, MEMBER, ANYBODY])
async def test_only_a_member_is_believed(who):
    runtime, handler = SystemRuntime(), Handler()
    async with wp.connect("memory://") as store:
        key = await access_of(store).add_key("ann", with_key=True)
        authorizer = Authorizer(Keyring(SECRET, runtime), runtime, await access_of(store).load())
    server = await GrpcServer.open("127.0.0.1:0", runtime)
    await server.start(Services(handler=handler, authorizer=authorizer))

    async def seen_through(access):
        dialer, token = GrpcDialer(runtime, access), PRINCIPAL.set(Principal(who=who, host="::7"))
        try:
            with on_behalf_of_caller():
                request = DeleteCursor(pchannel="p0", vcid=1, cursor="c")
                await dialer.endpoint(server.address).call(request)
        finally:
            PRINCIPAL.reset(token)
            await dialer.close()
        assert authorizer.is_current(handler.principal)
        assert not handler.principal.is_inner
        return handler.principal.who, handler.principal.host

    try:
        assert await seen_through(SECRET) == (who, "::7")
        assert await seen_through(Access(key=key)) == (Who(user="ann"), "127.0.0.1")
    finally:
        await server.close()
