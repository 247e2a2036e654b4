"""The streams that one client keeps to the leaders of pchannels."""

from typing import TYPE_CHECKING

from woodpecker.errors import Closed
from woodpecker.streaming.client.connection.lane_group import LaneGroup
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.queues.work_stream import WorkLane
from woodpecker.streaming.client.read.consume_stream import ConsumeLane, RangeLane
from woodpecker.streaming.client.write.produce_stream import ProduceLane

if TYPE_CHECKING:
    from woodpecker.streaming.client.replicas.reports import Reporter


class Lanes:
    """The streams of one client, by pchannel."""

    def __init__(self, env: Environment) -> None:
        self.is_closed = False
        self.reporter: Reporter | None = None  # the first replica creates it
        self._produce = LaneGroup(env, ProduceLane)
        self._consume = LaneGroup(env, ConsumeLane)
        self._consume_to_end = LaneGroup(env, RangeLane)
        self._work = LaneGroup(env, WorkLane)

    def produce(self, pchannel: str) -> ProduceLane:
        """Where producers of a pchannel send. Raises: Closed."""
        self.check()
        return self._produce.of(pchannel)

    def consume(self, pchannel: str, *, has_end: bool = False) -> ConsumeLane:
        """Where consumers of a pchannel receive. Raises: Closed.

        Reads that have an end get a stream of their own. They fill it with stored messages, behind
        which the new messages of other consumers would have to wait.
        """
        self.check()
        return (self._consume_to_end if has_end else self._consume).of(pchannel)

    def work(self, pchannel: str) -> WorkLane:
        """Where the workers of a pchannel's shared subscriptions receive. Raises: Closed."""
        self.check()
        return self._work.of(pchannel)

    async def close(self) -> None:
        """End all of them."""
        self.is_closed = True
        for group in (self._produce, self._consume, self._consume_to_end, self._work):
            await group.close()
        if self.reporter is not None:
            await self.reporter.close()

    def check(self) -> None:
        """Raise Closed if the client is closed."""
        if self.is_closed:
            raise Closed("this client is closed; connect again")
