"""Native clients log in with OAuth tokens, and their streams last as long as they renew them."""

import asyncio
import itertools
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.oauth_kit import Issuer

from woodpecker.app.streaming import connect
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access, make_access
from woodpecker.errors import InvalidRequest
from woodpecker.streaming import frames, requests
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Principal
from woodpecker.streaming.core.access.grants import Who
from woodpecker.streaming.core.access.tokens import VerifiedToken
from woodpecker.streaming.core.refusals import LOGIN_OVER, ErrorCode, Refused
from woodpecker.streaming.transport.grpc_client import GrpcDialer
from woodpecker.streaming.transport.grpc_server import GrpcServer
from woodpecker.streaming.transport.grpc_sessions import TokenSessions
from woodpecker.streaming.transport.services import Services
from woodpecker.testing import virtual

ASK = requests.Locate(names=())


class Assignment:
    """Notes who asks, and keeps each stream open."""

    def __init__(self):
        self.callers = asyncio.Queue()

    async def assign(self, request):
        self.callers.put_nowait(PRINCIPAL.get())
        return requests.Channels(channels=[])

    async def discover(self, stream):
        self.callers.put_nowait(PRINCIPAL.get())
        while await stream.receive() is not None:
            pass


@pytest.fixture
def issuer():
    return Issuer()


@asynccontextmanager
async def dialed(issuer, access=None, tokens=None):
    """Yield an endpoint, the queue of its callers, and the server."""
    async with issuer.authorizer() as authorizer, asyncio.timeout(30):
        server, assignment = await GrpcServer.open("127.0.0.1:0", SystemRuntime()), Assignment()
        await server.start(Services(assignment=assignment, authorizer=authorizer))
        dialer = GrpcDialer(SystemRuntime(), access, tokens=tokens)
        try:
            yield dialer.endpoint(server.address), assignment.callers, server
        finally:
            await dialer.close()
            await server.close()


async def test_a_large_token_names_the_caller(issuer):
    token = issuer.token(groups="x" * 11_000)
    async with dialed(issuer, Access(token=token)) as (endpoint, callers, _):
        await endpoint.call(ASK)
        assert (await callers.get()).who == Who(user="ann")


async def test_a_changed_file_renews_the_open_streams(issuer, tmp_path):
    file = tmp_path / "token"
    file.write_text(issuer.token(600) + "\r\n", encoding="utf-16")
    async with dialed(issuer, make_access({}, token_file=file)) as (endpoint, callers, server):
        await endpoint.discover().send(frames.DiscoverHello(client="test"))
        first = await callers.get()
        file.write_text(issuer.token(6000))
        second = await callers.get()
        (end,) = server._ends.values()
        assert end.principal.token == second.token != first.token


async def test_a_refused_token_is_replaced_once(issuer):
    tokens = itertools.chain([issuer.token(aud="other")], itertools.repeat(issuer.token()))
    async with dialed(issuer, tokens=lambda: next(tokens)) as (endpoint, callers, _):
        await endpoint.call(ASK)
        assert (await callers.get()).who == Who(user="ann")


async def test_a_function_that_fails_is_reported_as_passing(issuer):
    async with dialed(issuer, tokens=lambda: str(1 / 0)) as (endpoint, _, _):
        with pytest.raises(Refused, match="raised ZeroDivisionError") as caught:
            await endpoint.call(ASK)
        assert caught.value.refusal.kind is ErrorCode.UNAVAILABLE


async def test_a_fixed_token_that_has_expired_is_refused_for_good(issuer):
    async with dialed(issuer, Access(token=issuer.token(-1))) as (endpoint, _, _):
        with pytest.raises(Refused, match="expired") as caught:
            await endpoint.discover().receive()
        assert caught.value.refusal.reason == LOGIN_OVER


async def test_a_token_does_not_leave_the_machine_without_tls(issuer):
    async with a_dialer(Access(token=issuer.token())) as dialer:
        with pytest.raises(Refused, match="only over TLS"):
            await dialer.token_for("member.invalid:7300")


@asynccontextmanager
async def a_dialer(access):
    dialer = GrpcDialer(SystemRuntime(), access)
    try:
        yield dialer
    finally:
        await dialer.close()


def test_only_the_same_user_and_session_renew_a_stream():
    runtime = virtual.VirtualRuntime()

    def principal(user, seconds, *groups):
        expires_us = virtual.START_US + seconds * 10**6
        token = VerifiedToken(user=user, expires_us=expires_us, signer="", groups=frozenset(groups))
        return Principal(who=Who(user=user), token=token)

    class End:
        def __init__(self):
            self.principal, self.is_cut = principal("ann", 10), asyncio.Event()
            self.cut = self.is_cut.set

    async def lifetime_s(session, *renewals):
        sessions, end = TokenSessions(runtime), End()
        with sessions.limit(end, session):
            for name, *token in renewals:
                sessions.renew(principal(*token), name)
            await end.is_cut.wait()
        return round(runtime.monotonic_ms() / 1000)

    assert virtual.run(lifetime_s("a", ("a", "ann", 30), ("a", "ann", 20))) == 30
    assert virtual.run(lifetime_s("a", ("b", "ann", 30), ("a", "bob", 30))) == 10
    assert virtual.run(lifetime_s("", ("", "ann", 30))) == 10
    # The stream would keep its groups, so the client has to open another.
    assert virtual.run(lifetime_s("a", ("a", "ann", 30, "staff"))) == 0


def test_a_login_is_given_in_one_way():
    both = {"WOODPECKER_KEY": "ann:key", "WOODPECKER_OAUTH_TOKEN": "a.b.c"}
    assert make_access(both, token="d.e.f") == Access(token="d.e.f")
    assert make_access(both, token=str) == Access()
    assert make_access(both, key="bob:key") == Access(key="bob:key")
    with pytest.raises(InvalidRequest, match="not both"):
        make_access(both)
    for given in ("", 7, "two words", asyncio.sleep):
        with pytest.raises(InvalidRequest, match="token="):
            connect("127.0.0.1:1", token=given)
