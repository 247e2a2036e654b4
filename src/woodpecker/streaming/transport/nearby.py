"""A ``Dialer`` that reaches the services of its own process without the network."""

from collections.abc import Collection

from woodpecker.streaming.ports import Dialer, Endpoint


class NearbyDialer:
    """Uses ``near`` for the endpoints in this process, and ``far`` for all others.

    Args:
        here: the addresses that this process serves. More may be added later.
    """

    def __init__(self, near: Dialer, far: Dialer, here: Collection[str]) -> None:
        self._near = near
        self._far = far
        self._here = here

    def endpoint(self, address: str) -> Endpoint:
        return (self._near if address in self._here else self._far).endpoint(address)

    async def close(self) -> None:
        await self._near.close()
        await self._far.close()
