"""Tries ``grpc_acceptor.py`` with the installed gRPC, on a server of its own."""

import asyncio
import logging
import sys
from collections.abc import Callable
from typing import Any

import grpc
import grpc.aio

from woodpecker.base.runtime.forks import use_threads_of
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.streaming.transport.grpc_settings import Options

# The trial takes milliseconds, but a machine that is overloaded must not fail it.
CALLS, TIMEOUT_S = 3, 15.0

MakeServer = Callable[[Options, Runtime], grpc.aio.Server]

_log = logging.getLogger("woodpecker.streaming")


def plain_server(options: Options, _runtime: Runtime) -> grpc.aio.Server:
    """Make a server with gRPC's public interface alone."""
    return grpc.aio.server(options=options)


async def choose_server(runtime: Runtime) -> MakeServer:
    """Return the acceptor's way to make a server if that works. Otherwise warn and do without."""
    if sys.platform == "win32":  # Its event loop cannot watch gRPC's socket.
        return plain_server
    use_threads_of("grpc")
    try:
        return await _tried_acceptor(runtime)
    except Exception as error:  # noqa: BLE001  private methods can fail in any way
        _log.warning(
            "with grpcio %s, this server accepts only one call at a time (%r), so native clients "
            "can time out while it is busy: upgrade Woodpecker, or install an earlier grpcio",
            grpc.__version__, error,
        )  # fmt: skip
        return plain_server


async def _tried_acceptor(runtime: Runtime) -> MakeServer:
    from woodpecker.streaming.transport import grpc_acceptor  # noqa: PLC0415  even this can fail

    async def answer(_request: bytes, _context: object) -> bytes:
        return b""

    server = grpc_acceptor.make_server((("grpc.so_reuseport", 0),), runtime)
    methods: Any = {"Call": grpc.unary_unary_rpc_method_handler(answer)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("trial", methods)])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await server.start()
            async with grpc.aio.insecure_channel(
                address, [("grpc.enable_http_proxy", 0)]
            ) as channel:
                call: Any = channel.unary_unary("/trial/Call")
                await asyncio.gather(*(call(b"") for _ in range(CALLS)))
    finally:
        # gRPC ignores a cancellation while it stops a server, so a plain timeout would hang.
        stopping = Scope(runtime).task(server.stop(None), "end the trial of gRPC")
        try:
            await asyncio.wait_for(share_of(stopping), TIMEOUT_S)
        except TimeoutError:
            grpc_acceptor.abort(server)
            raise
    if not grpc_acceptor.is_in_effect(server):
        raise NotImplementedError("its private methods have changed")
    return grpc_acceptor.make_server
