"""Makes a client look on the wire like one from before splits, so that parents forward for it."""

from dataclasses import replace
from typing import Any

from woodpecker.streaming.frames import Attach, MapChange
from woodpecker.streaming.ports import Dialer, Endpoint, Stream
from woodpecker.streaming.requests import DescribeTransaction


def _without_new_fields(message: Any) -> Any:
    if isinstance(message, MapChange):
        return replace(message, cessions=())
    return (
        replace(message, vcid=0) if isinstance(message, Attach | DescribeTransaction) else message
    )


class OldDialer:
    """Hides the splits in the map, and the channel for which a producer's session is meant."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer

    def endpoint(self, address: str) -> Endpoint:
        return _OldEndpoint(self._dialer.endpoint(address))

    async def close(self) -> None:
        await self._dialer.close()


class _OldEndpoint:
    def __init__(self, endpoint: Endpoint) -> None:
        self.address = endpoint.address
        self._endpoint = endpoint

    def __getattr__(self, name: str) -> Any:
        return lambda: _OldStream(getattr(self._endpoint, name)())

    async def call(self, request: Any, **options: Any) -> Any:
        return await self._endpoint.call(_without_new_fields(request), **options)


class _OldStream:
    def __init__(self, stream: Stream[Any, Any]) -> None:
        self._stream = stream
        self.close, self.cut = stream.close, stream.cut

    async def send(self, frame: object) -> None:
        await self._stream.send(_without_new_fields(frame))

    async def receive(self) -> object:
        return _without_new_fields(await self._stream.receive())
