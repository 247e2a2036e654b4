"""Divides the stream of a client that does not know of a split among a log and its children."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from typing import Any

from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.frames import Close, Closed, MapEntry, Moved
from woodpecker.streaming.node.forwarding.children import RETRY_MS, Children, Hello
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.ports import Stream


class ForwardingStream[Down, Up](ABC):
    """Wraps a client's stream, so that the leader receives only the frames for its own partitions.

    The other frames go to the children, on streams that are opened when they are first needed.
    Every send is awaited, so nothing is buffered here and back-pressure reaches the sender.
    """

    def __init__(
        self, leader: PchannelLeader, children: Children, hello: Hello, client: Stream[Down, Up]
    ) -> None:
        self._leader = leader
        self._children = children
        self._hello = hello
        self._client = client
        self._streams: dict[str, Stream[Any, Any]] = {}
        self._failed: dict[str, Refusal] = {}  # the children that cannot be reached, and why
        self._relays = Scope(leader.runtime, on_failure=lambda _: self._client.cut())
        self._retries = Scope(leader.runtime)
        self._is_closing = False
        self._has_ended = False

    async def serve(self, served: Awaitable[None]) -> None:
        """Wait while the leader serves this stream, and then end the streams to the children."""
        try:
            await served
        finally:
            self._end()
            self._retries.cancel()
            await self._relays.close()
            await self._retries.close()

    # --- the stream as the leader sees it ---

    async def receive(self) -> Up | None:
        """Return the next frame for the leader, and forward the frames before it."""
        while (frame := await self._client.receive()) is not None and not isinstance(frame, Close):
            if (own := await self._route(frame)) is not None:
                return own
            # An idle stream must not keep its last frame, which may be large.
            del frame
        # The leader's Closed is the last frame, so the children have to finish first.
        self._is_closing = True
        await self._retries.close()
        for child in list(self._streams):
            await self._forward(child, Close())
        await asyncio.gather(*self._relays, return_exceptions=True)
        return None

    async def send(self, frame: Down) -> None:
        """Send one of the leader's frames to the client."""
        if isinstance(frame, Moved | Closed):
            self._end()
        if (answer := self._translate(self._leader.name, frame)) is not None:
            await self._client.send(answer)

    async def close(self) -> None:
        """Close this side of the client's stream."""
        await self._client.close()

    def cut(self) -> None:
        """End the client's stream and those to the children at once."""
        self._client.cut()
        self._end()

    # --- what differs by the kind of stream ---

    @abstractmethod
    async def _route(self, frame: Up) -> Up | None:
        """Forward or answer a client's frame. Return what the leader should receive, if anything."""

    @abstractmethod
    def _translate(self, log: str, frame: Down) -> Down | None:
        """Return what the client should receive for a frame of the leader or a child."""

    @abstractmethod
    async def _on_lost(self, child: str) -> None:
        """Notify the client that the stream to a child has ended."""

    # --- the streams to the children ---

    def _log_of(self, vcid: int) -> str:
        return self._leader.sequencer.fold.child_for(vcid) or self._leader.name

    def _is_connected(self, log: str) -> bool:
        return log == self._leader.name or log in self._streams

    async def _connect(self, log: str) -> Refusal | None:
        """Open the stream to a log if it needs one. Return a refusal if that fails."""
        if not (self._is_connected(log) or log in self._failed or await self._try_to_open(log)):
            # The frames for all logs wait during an attempt, so further ones run in the background.
            self._retries.loop(partial(self._retry, log), f"connect to {log}")
        return self._failed.get(log)

    async def _retry(self, child: str) -> None:
        while child in self._failed:
            await self._leader.runtime.sleep_ms(RETRY_MS)
            await self._try_to_open(child)

    async def _try_to_open(self, child: str) -> bool:
        try:
            self._streams[child], entry = await self._children.open(child, self._hello)
        except Refused as error:
            self._failed[child] = error.refusal
            return False
        self._failed.pop(child, None)
        self._relays.background(self._relay(entry), f"forward from {child}")
        if self._has_ended:
            self._end()
        return True

    async def _forward(self, child: str, frame: Up | Close) -> None:
        """Send a frame to a child. If its stream has ended, ``_on_lost`` tells the client."""
        if (stream := self._streams.get(child)) is not None:
            try:
                await stream.send(frame)
            except Refused:
                stream.cut()

    async def _relay(self, entry: MapEntry) -> None:
        """Pass a child's frames to the client until its stream ends."""
        child = entry.pchannel
        stream, frame = self._streams[child], None
        # A frozen leader never ends its streams, and the client watches only the parent.
        with self._children.watching(child, entry.term, stream.cut), suppress(Refused):
            while not isinstance(frame := await stream.receive(), Moved | Close | Closed | None):
                if (answer := self._translate(child, frame)) is not None:
                    await self._client.send(answer)
        self._streams.pop(child).cut()
        if not self._has_ended and not (self._is_closing and isinstance(frame, Closed)):
            with suppress(Refused):
                await self._on_lost(child)

    def _end(self) -> None:
        self._has_ended = True
        for stream in self._streams.values():
            stream.cut()
