"""The streams that one client keeps to the leaders of pchannels."""

from __future__ import annotations

from woodpecker.errors import Closed
from woodpecker.streaming.client.consume_stream import ConsumeLane
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.produce_stream import ProduceLane
from woodpecker.streaming.client.work_stream import WorkLane


class Lanes:
    """The streams of one client, by pchannel."""

    def __init__(self, env: Environment) -> None:
        self.is_closed = False
        self._env = env
        self._produce: dict[str, ProduceLane] = {}
        self._consume: dict[tuple[str, bool], ConsumeLane] = {}
        self._work: dict[str, WorkLane] = {}

    def produce(self, pchannel: str) -> ProduceLane:
        """Where producers of a pchannel send. Raises: Closed."""
        self.check()
        if pchannel not in self._produce:
            self._produce[pchannel] = ProduceLane(self._env, pchannel)
        return self._produce[pchannel]

    def consume(self, pchannel: str, *, has_end: bool = False) -> ConsumeLane:
        """Where consumers of a pchannel receive. Raises: Closed.

        Reads that have an end get a stream of their own. They fill it with stored messages, behind
        which the new messages of other consumers would have to wait.
        """
        self.check()
        key = pchannel, has_end
        if key not in self._consume:
            self._consume[key] = ConsumeLane(self._env, pchannel)
        return self._consume[key]

    def work(self, pchannel: str) -> WorkLane:
        """Where the workers of a pchannel's shared subscriptions receive. Raises: Closed."""
        self.check()
        if pchannel not in self._work:
            self._work[pchannel] = WorkLane(self._env, pchannel)
        return self._work[pchannel]

    async def close(self) -> None:
        """End all of them."""
        self.is_closed = True
        for producing in self._produce.values():
            await producing.close()
        for consuming in self._consume.values():
            await consuming.close()
        for working in self._work.values():
            await working.close()

    def check(self) -> None:
        """Raise Closed if the client is closed."""
        if self.is_closed:
            raise Closed("this client is closed; connect again")
