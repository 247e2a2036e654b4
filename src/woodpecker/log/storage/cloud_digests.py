"""The MD5 digests that a bucket reports as ETags, which prove an upload without another request.

S3's protocol and Google's XML API use them unless the object is encrypted with the user's key. So
an ETag that fits proves what was stored, and any other proves nothing.
"""

import hashlib
from collections.abc import AsyncIterator

from woodpecker.base.runtime.thread_starts import in_thread
from woodpecker.log.storage.base import Buffer

# Hashing this much takes the event loop about two milliseconds.
INLINE_BYTES = 1 << 20


def _md5(data: Buffer) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()


async def digest_of(data: Buffer) -> bytes:
    """Return the MD5 of an object or of one part."""
    return _md5(data) if len(data) <= INLINE_BYTES else await in_thread(_md5, data)


def reported(e_tag: str | None) -> str:
    """Return an ETag in the form in which a digest is compared with it."""
    return (e_tag or "").strip('"').lower()


class PartDigests:
    """Hashes a stream in the parts in which the SDK uploads it."""

    def __init__(self, part_bytes: int) -> None:
        self._part_bytes = part_bytes
        self._parts: list[bytes] = []
        self._open, self._open_bytes = hashlib.md5(usedforsecurity=False), 0

    async def passing(
        self, head: list[Buffer], rest: AsyncIterator[Buffer]
    ) -> AsyncIterator[Buffer]:
        """Hash and yield the buffers of ``head``, which is emptied, and then the others."""
        while (buffer := head.pop(0) if head else await anext(rest, None)) is not None:
            if len(buffer) <= INLINE_BYTES:
                self._add(buffer)
            else:
                await in_thread(self._add, buffer)
            yield buffer

    def _add(self, buffer: Buffer) -> None:
        left = memoryview(buffer).cast("B")
        while left:
            count = min(len(left), self._part_bytes - self._open_bytes)
            self._open.update(left[:count])
            left, self._open_bytes = left[count:], self._open_bytes + count
            if self._open_bytes == self._part_bytes:
                self._parts.append(self._open.digest())
                self._open, self._open_bytes = hashlib.md5(usedforsecurity=False), 0

    @property
    def parts(self) -> list[bytes]:
        """The digest of each part so far."""
        return [*self._parts, self._open.digest()] if self._open_bytes else self._parts

    @property
    def e_tag(self) -> str:
        """The ETag that S3 gives an object of these parts."""
        return f"{_md5(b''.join(self.parts)).hex()}-{len(self.parts)}"
