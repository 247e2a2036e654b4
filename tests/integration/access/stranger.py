"""A client without credentials, which sends every kind of request to the ports that it is given.

It is a program, because it runs in a network namespace of its own. Its argument is a JSON list of
``[protocol, host, port]``. It prints, for each of them, whether each request was served.
"""

import asyncio
import json
import re
import sys
import typing
from contextlib import asynccontextmanager, suppress
from urllib.request import Request

import grpc
import msgspec
from msgspec import inspect

from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.security.credentials import Access
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.apis import APIS
from woodpecker.log.formats import frames, messages
from woodpecker.server.console.routes import BODY, ROOT, ROUTES
from woodpecker.server.process import Process, ProcessBase
from woodpecker.streaming.transport.direct_port import TICKET_BYTES
from woodpecker.streaming.transport.grpc_frames import STREAMS, UNARY

PATIENCE_S = 150
REFLECTION = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
BLANKS = {
    inspect.IntType: 1, inspect.StrType: "a", inspect.BoolType: False, inspect.BytesType: b"a" * 16,
    inspect.ListType: [], inspect.VarTupleType: (), inspect.CollectionType: [],
}  # fmt: skip


def well_formed(kind):
    """Return some value of a type. A server would drop a malformed request even from a user."""
    if isinstance(kind, inspect.Metadata):
        return well_formed(kind.type)
    if isinstance(kind, inspect.UnionType):
        return well_formed(kind.types[0])
    if isinstance(kind, inspect.StructType | inspect.DataclassType):
        return kind.cls(**{one.name: well_formed(one.type) for one in kind.fields if one.required})
    if isinstance(kind, inspect.EnumType):
        return next(iter(kind.cls))
    return BLANKS[type(kind)]


async def of_all(attempts):
    return dict(zip(attempts, await asyncio.gather(*attempts.values()), strict=True))


@asynccontextmanager
async def connection(host, port):
    reader, writer = await asyncio.open_connection(host, port)
    try:
        yield reader, writer
    finally:
        writer.close()


async def native(host, port):
    async def is_served(path):
        call = channel.unary_stream(path)(b"")
        with suppress(grpc.aio.AioRpcError):
            if await call.read() is not grpc.aio.EOF:
                return call.cancel() or True
        code = await call.code()
        assert code.name not in ("UNIMPLEMENTED", "INTERNAL", "CANCELLED"), (
            host,
            path,
            code,
            await call.details(),
        )
        return code is not grpc.StatusCode.UNAUTHENTICATED

    async with grpc.aio.insecure_channel(
        f"{host}:{port}", [("grpc.enable_http_proxy", 0)]
    ) as channel:
        attempts = {str(kind): is_served(one.path) for kind, one in STREAMS.items()}
        attempts |= {kind.__name__: is_served(one.path) for kind, one in UNARY.items()}
        return await of_all(attempts | {"reflection": is_served(REFLECTION)})


async def kafka(host, port):
    async def is_served(api):
        async with KafkaClient(host, port) as broker:
            with suppress(Unavailable):
                await broker.ask(well_formed(inspect.type_info(api.request)), api.usual)
                return True
        return False

    return await of_all({api.name: is_served(api) for api in APIS.values()})


async def journal(host, port):
    async def is_served(kind):
        """Say hello without a proof, and send the request whatever the answer is."""
        hello = messages.Hello(version=messages.WIRE_VERSION, client="stranger", nonce=bytes(32))
        request = well_formed(inspect.type_info(kind))
        async with connection(host, port) as (reader, writer):
            writer.write(frames.encode(hello, 1) + frames.encode(request, 2))
            # The hello must be answered. A connection that merely timed out would prove nothing.
            while isinstance(answer := await receive(reader), messages.Challenge | messages.Ping):
                pass
            with suppress(ConnectionError, asyncio.IncompleteReadError):
                # After a refusal, the connection must end.
                if isinstance(answer, messages.RefusedReply):
                    await receive(reader)
                return True
        return False

    async def receive(reader):
        header = await reader.readexactly(frames.HEADER_BYTES)
        meta = await reader.readexactly(int.from_bytes(header[4:8], "little"))
        return msgspec.msgpack.decode(meta, type=messages.AnyMessage)

    return await of_all(
        {kind.__name__: is_served(kind) for kind in typing.get_args(messages.Request)}
    )


async def direct(host, port):
    async with connection(host, port) as (reader, writer):
        writer.write(b"0" * TICKET_BYTES)
        with suppress(ConnectionError):
            return {"ticket": bool(await reader.read(1))}
    return {"ticket": False}


async def http(host, port):
    def is_served(path, method="GET", body=None):
        request = Request(
            f"http://{host}:{port}{path}", body, {"Content-Type": "application/json"}, method=method
        )
        try:
            open_directly(request, timeout_s=PATIENCE_S).close()
        except StatusError as error:
            return error.code not in (401, 403, 501) and b"there are:" not in error.body
        return True

    def is_route_served(route):
        needed = {one.encode_name for one in msgspec.structs.fields(route.takes) if one.required}
        needed -= {BODY, *re.findall(r"{(\w+)}", route.path)}
        path = (
            re.sub(r"{\w+}", "orders", route.path)
            + "?"
            + "&".join(f"{one}=latest" for one in needed)
        )
        return is_served(ROOT + path, route.method, route.body and b'{"payload": "a"}')

    def try_all():
        found = {path: is_served(path) for path in (*pages, "/", f"{ROOT}/openapi.json")}
        for route in ROUTES:
            found[route.path] = found.get(route.path, False) | is_route_served(route)
        return found

    pages = Process(ProcessBase(area="", title="", store="", access=Access()), [], str)._pages()
    return await asyncio.to_thread(try_all)


async def loopback(host, port):
    with suppress(ConnectionRefusedError):
        async with connection(host, port):
            return {"connection": True}
    return {"connection": False}


async def main(ports):
    protocols = {one.__name__: one for one in (native, kafka, journal, direct, http, loopback)}
    async with asyncio.timeout(PATIENCE_S):
        # One port at a time, because a server drops a client that is too busy to say hello.
        return [await protocols[name](*address) for name, *address in ports]


if __name__ == "__main__":
    json.dump(asyncio.run(main(json.loads(sys.argv[1]))), sys.stdout)
