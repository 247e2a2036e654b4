"""Assembles a member on a network in memory, for tests and benchmarks.

The simulators have their own in ``tests/kit/stream_sim/town.py``, where tests replace the class ``Member``.
"""

from typing import Any, Self

from woodpecker.log.client import Client
from woodpecker.streaming.member import Member, Roles
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.settings import StreamSettings
from woodpecker.streaming.transport.memory import MemoryNetwork


class SimulatedMember(Member):
    """A real member that answers at ``address`` until it stops. ``async with`` starts and stops it.

    Args:
        store: an open client, which the caller closes afterwards.
        roles: by default, it may coordinate, and is a node that is named after its address.
        dialer: replaces the network's own.
        options: passed to ``Member``.

    Attributes:
        server: close it to make the member unreachable while it keeps running.
    """

    def __init__(
        self,
        store: Client,
        network: MemoryNetwork,
        address: str,
        settings: StreamSettings,
        roles: Roles | None = None,
        *,
        dialer: Dialer | None = None,
        **options: Any,
    ) -> None:
        roles = roles or Roles(coordinator=True, node=address)
        dialer = dialer or network.dialer(address)
        super().__init__(store, dialer, roles, address=address, settings=settings, **options)
        self.server = network.serve(address, self.services, runtime=store.environment.runtime)

    async def stop(self) -> None:
        """Shut down cleanly, and then free the address."""
        try:
            await super().stop()
        finally:
            await self.server.close()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()
