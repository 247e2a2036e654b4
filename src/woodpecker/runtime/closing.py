"""What is closed at the end of ``async with``."""

from __future__ import annotations

from typing import Self


class Closing:
    """For classes with ``aclose``."""

    async def aclose(self) -> None:
        """Release everything."""
        raise NotImplementedError

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.aclose()
