"""The client for operators, which sends the requests that users of channels do not need."""

from collections.abc import Callable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import NotFound
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.client.cluster.rebalancing import rebalance
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.client.connection.routing import Routing
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.locating import described, locating
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.requests import Channel, Request
from woodpecker.streaming.requests.splits import RebalancePlan
from woodpecker.streaming.settings import DEFAULTS


class AdminClient:
    """Sends an operator's requests to the coordinator and to the leaders of pchannels."""

    def __init__(
        self, dialer: Dialer, addresses: list[str], runtime: Runtime, timeout_s: float = 30.0
    ) -> None:
        self._env = Environment(
            runtime=runtime,
            dialer=dialer,
            routing=Routing(runtime, dialer, addresses, "command"),
            settings=DEFAULTS,
            timeout_ms=int(timeout_s * 1000),
            name="command",
        )
        self.mirrors = Mirrors(self._env)
        self._env.routing.start()

    @property
    def environment(self) -> Environment:
        """The state that this client's requests share."""
        return self._env

    @property
    def routing(self) -> Routing:
        """The routing state, which knows the addresses in use and why they do not respond."""
        return self._env.routing

    async def close(self) -> None:
        """Stop following the map."""
        await self._env.routing.close()

    async def ask[Reply](
        self, request: Request[Reply], what: str, *, changes: bool = False
    ) -> Reply:
        """Ask the coordinator. Raises: as ``client.calls.ask_coordinator``."""
        return await ask_coordinator(self._env, request, what, changes=changes)

    async def ask_owner[Reply](self, pchannel: str, request: Request[Reply], what: str) -> Reply:
        """Ask the leader of a pchannel. Raises: as ``client.calls.ask_owner``."""
        return await ask_owner(self._env, pchannel, request, what)

    async def rebalance(
        self, on_plan: Callable[[RebalancePlan], None], *, more_logs: bool = False
    ) -> RebalancePlan:
        """Even out the partitions. See ``client.rebalancing.rebalance``."""
        return await rebalance(self._env, on_plan, more_logs=more_logs)

    async def channel(self, name: str) -> Channel:
        """Return the description of a channel. Raises: NotFound."""
        found = await self.ask(locating(name), f"find channel {name!r}")
        if info := described(name, found.channels):
            return info
        raise NotFound(f"there is no channel {name!r}: see `woodpecker channel list`")
