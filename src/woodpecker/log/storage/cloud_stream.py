"""Multipart uploads with bounded memory.

The SDK sends the parts and repeats them by itself, and has no call for a single part. The request
policy can therefore only choose one time limit for all requests of an upload.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine
from typing import TYPE_CHECKING, Any

import obstore

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.log.storage.base import Buffer, WideStream
from woodpecker.log.storage.cloud_errors import SDK_ERRORS

if TYPE_CHECKING:
    from obstore import Attributes, PutResult

    from woodpecker.log.storage.cloud_session import CloudSession

PART_BYTES = 8 * 1024 * 1024  # x 10,000 parts: objects up to 80 GiB
PARTS_AT_ONCE, NARROW_PARTS = 4, 2


def parts_at_once(parts: AsyncIterable[Buffer]) -> int:
    """Return how many parts of a multipart upload are in flight at once."""
    if isinstance(parts, WideStream) and parts.is_narrow:
        return NARROW_PARTS
    wanted = parts.at_once_bytes // PART_BYTES if isinstance(parts, WideStream) else 0
    return max(PARTS_AT_ONCE, wanted)


def kept(part: Buffer) -> bytes | memoryview:
    """Return a copy of a part, unless it is the whole of something that can never change."""
    if isinstance(part, memoryview) and isinstance(whole := part.obj, bytes | obstore.Bytes):
        return part.cast("B") if part.nbytes == len(whole) else bytes(part)
    return bytes(part)


async def read_head(source: AsyncIterator[Buffer]) -> list[Buffer]:
    """Read until there is more than ``PART_BYTES``, or until the source ends."""
    head: list[Buffer] = []
    size = 0
    async for part in source:
        head.append(kept(part))
        size += len(head[-1])
        if size > PART_BYTES:
            break
    return head


class _GaveUp(OSError):
    """Raised into the SDK so that it drops the parts it has uploaded."""


class Upload:
    """One object on its way.

    Args:
        map_error: makes the error to raise from one of the SDK.
    """

    def __init__(
        self,
        runtime: Runtime,
        session: CloudSession,
        path: str,
        attributes: Attributes | None,
        map_error: Callable[[BaseException], WoodpeckerError],
    ) -> None:
        self._runtime = runtime
        self._session = session
        self._store = session.store
        self._path = path
        self._attributes = attributes
        self._map_error = map_error
        self._queue: asyncio.Queue[Buffer | None] = asyncio.Queue(maxsize=1)
        self._gave_up = False
        self._scope = Scope(runtime)
        self.e_tag: str | None = None  # of the finished object

    async def run(self, head: list[Buffer], rest: AsyncIterator[Buffer], at_once: int) -> int:
        """Write the object; return its size in bytes.

        Raises:
            Errors made by ``map_error``, and whatever ``rest`` raises; parts are dropped then.
        Cancellation: parts are dropped.
        """
        put = obstore.put_async(
            self._store, self._path, self._feed(),
            attributes=self._attributes, use_multipart=True,
            chunk_size=PART_BYTES, max_concurrency=at_once,
        )  # fmt: skip
        sending = self._scope.task(self._mapped(put), f"upload {self._path}")
        size = 0
        try:
            while head:
                size += await self._hand_over(head.pop(0), sending)
            async for buffer in rest:
                size += await self._hand_over(kept(buffer), sending)
            await self._hand_over(None, sending)
            self.e_tag = (await share_of(sending))["e_tag"]
        except BaseException:
            await self._abandon(sending)
            raise
        return size

    async def _hand_over(self, part: Buffer | None, sending: asyncio.Task[PutResult]) -> int:
        if part is not None and not part:
            return 0
        handed = self._scope.task(self._queue.put(part), "upload: hand over")
        sending.add_done_callback(lambda _: handed.cancel())  # nobody takes it any more
        try:
            await handed
        except asyncio.CancelledError:
            if sending.done() and not sending.cancelled():
                sending.result()
            raise
        return len(part or b"")

    async def _abandon(self, sending: asyncio.Task[PutResult]) -> None:
        if sending.done():
            return
        self._gave_up = True
        while not self._queue.empty():
            self._queue.get_nowait()
        self._queue.put_nowait(None)
        await asyncio.gather(share_of(sending), return_exceptions=True)

    async def _feed(self) -> AsyncIterator[Buffer]:
        while (part := await self._queue.get()) is not None:
            yield part
        if self._gave_up:
            raise _GaveUp("the upload was given up")

    async def _mapped(self, put: Coroutine[Any, Any, PutResult]) -> PutResult:
        try:
            return await put
        except SDK_ERRORS as error:
            if self._session.renew(self._store, error):  # the parts are gone: the caller has them
                raise Unavailable(
                    f"{self._path}: refused for old credentials or a missing checksum; send it again"
                ) from error
            raise self._map_error(error) from error
