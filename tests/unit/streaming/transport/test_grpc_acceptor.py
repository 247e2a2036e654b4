"""A busy server accepts a crowd's calls together, and stops while more of them arrive."""

import asyncio
import sys
import time
from contextlib import asynccontextmanager

import grpc
import pytest

from woodpecker.base.runtime import grpc_wakeups
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.streaming import transport
from woodpecker.streaming.transport import grpc_acceptor, grpc_trial

CROWD = 100


@asynccontextmanager
async def crowded_server():
    begun = []

    async def echo(request, context):
        begun.append(request)
        return request

    make = await grpc_trial.choose_server(runtime := SystemRuntime())
    server = make((), runtime)
    port = server.add_insecure_port("127.0.0.1:0")
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", methods)])
    await server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/test/Echo")
        try:
            await asyncio.to_thread(call, b"connect")
            begun.clear()
            yield server, [call.future(b"%d" % number) for number in range(CROWD)], begun
        finally:
            await server.stop(0.1)


async def test_a_crowd_of_calls_needs_fewer_iterations_than_it_has_calls():
    async with crowded_server() as (_, calls, begun):
        for _ in range(CROWD):
            if len(begun) < CROWD:
                time.sleep(0.03)
                await asyncio.sleep(0)
        assert len(begun) == CROWD, "adapt the acceptor to this version of gRPC"
        replies = await asyncio.to_thread(lambda: [call.result(30) for call in calls])
        assert replies == [b"%d" % number for number in range(CROWD)]


async def test_stopping_ends_the_calls_that_have_not_begun():
    before = asyncio.all_tasks()
    async with asyncio.timeout(30), crowded_server() as (server, calls, _):
        await server.stop(0.1)
        errors = await asyncio.to_thread(lambda: [call.exception(30) for call in calls])
        assert any(errors)
        await asyncio.gather(*asyncio.all_tasks() - before, return_exceptions=True)


async def test_the_version_of_grpc_does_not_decide(monkeypatch, caplog):
    monkeypatch.setattr(grpc, "__version__", "1.999.0")
    assert await grpc_trial.choose_server(SystemRuntime()) is grpc_acceptor.make_server
    assert not caplog.records


@pytest.mark.integration
@pytest.mark.parametrize("change", ["class", "function", "hooks", "poller", "hang"])
async def test_a_server_warns_and_serves_if_the_private_parts_of_grpc_change(
    change, monkeypatch, caplog
):
    match change:
        case "class":
            monkeypatch.delattr(transport, "grpc_acceptor")
            monkeypatch.setitem(sys.modules, grpc_acceptor.__name__, None)
        case "function":
            monkeypatch.setattr(grpc_acceptor, "_cygrpc", object())
        case "hooks":
            for name in ("_request_call", "_make_request_call_future"):
                monkeypatch.delattr(grpc_acceptor._Core, name)
        case "poller":
            monkeypatch.setattr(grpc_wakeups, "_pollers", list)
        case "hang":
            monkeypatch.setattr(grpc_trial, "TIMEOUT_S", 0.3)
            monkeypatch.setattr(grpc_acceptor._Calls, "_hand_out", lambda _: None)
    async with crowded_server() as (_, calls, _):
        replies = await asyncio.to_thread(lambda: [call.result(30) for call in calls])
    assert replies == [b"%d" % number for number in range(CROWD)]
    assert "accepts only one call at a time" in caplog.text
