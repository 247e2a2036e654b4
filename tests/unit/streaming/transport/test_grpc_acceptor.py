"""A busy server accepts a crowd's calls together, and stops while more of them arrive."""

from __future__ import annotations

import asyncio
import time
import tomllib
from contextlib import asynccontextmanager

import grpc
from tests.docs.pages import ROOT

from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.streaming.transport.grpc_acceptor import NEWEST_KNOWN, make_server

CROWD = 100


@asynccontextmanager
async def crowded_server():
    begun = []

    async def echo(request, context):
        begun.append(request)
        return request

    server = make_server((), SystemRuntime())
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
        assert len(begun) == CROWD, "after an upgrade of gRPC, check and raise NEWEST_KNOWN"
        replies = await asyncio.to_thread(lambda: [call.result(30) for call in calls])
        assert replies == [b"%d" % number for number in range(CROWD)]


async def test_stopping_ends_the_calls_that_have_not_begun():
    before = asyncio.all_tasks()
    async with asyncio.timeout(30), crowded_server() as (server, calls, _):
        await server.stop(0.1)
        errors = await asyncio.to_thread(lambda: [call.exception(30) for call in calls])
        assert any(errors)
        await asyncio.gather(*asyncio.all_tasks() - before, return_exceptions=True)


def test_pip_installs_only_versions_of_grpc_that_the_acceptor_knows():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    (wanted,) = [
        one for one in project["optional-dependencies"]["grpc"] if one.startswith("grpcio>")
    ]
    major, minor = NEWEST_KNOWN
    assert wanted.endswith(f",<{major}.{minor + 1}")
