"""Support for ``async with`` in classes that have ``aclose``."""

from typing import Self


class Closing:
    """A mixin that calls ``aclose`` at the end of ``async with``."""

    async def aclose(self) -> None:
        """Release everything."""
        raise NotImplementedError

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.aclose()
