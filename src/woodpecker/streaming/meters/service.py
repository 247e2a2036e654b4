"""Runs the meters of one node."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.meters.groups import GroupMeter
from woodpecker.streaming.meters.mirrors import MirrorMeter
from woodpecker.streaming.meters.replicas import ReplicaMeter
from woodpecker.streaming.meters.sinks import SinkMeter
from woodpecker.streaming.meters.subscriptions import SubscriptionMeter
from woodpecker.streaming.meters.topics import TopicMeter
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.settings import StreamSettings

_log = logging.getLogger("woodpecker.streaming")

_Round = Callable[[Sequence[PchannelLeader]], Awaitable[None]]


class Meters:
    """Measures in the background, so that a scrape only reads the results. Close it after use.

    Args:
        env: reaches the other members. The meters start and close its routing.
    """

    def __init__(self, node: StreamingNode, env: Environment, settings: StreamSettings) -> None:
        limit, runtime = settings.metrics_limit, node.runtime
        self.topics = TopicMeter(limit, runtime)
        self.groups = GroupMeter(limit, env)
        self.subscriptions = SubscriptionMeter(limit, runtime)
        self.mirrors = MirrorMeter(limit, runtime)
        self.sinks = SinkMeter(limit, runtime)
        self.replicas = ReplicaMeter(limit, env)
        self._node = node
        self._env = env
        self._interval_ms = settings.metrics_interval_ms
        rounds: dict[str, _Round] = {
            "measure topics": self.topics.measure,
            "measure groups": self.groups.measure,
            "locate subscriptions": self.subscriptions.locate,
            "measure subscriptions": self.subscriptions.measure,
            "measure mirrors": self.mirrors.measure,
            "measure sinks": self.sinks.measure,
            "measure replicas": self.replicas.measure,
        }
        self._scope = Scope(runtime)
        for what, work in rounds.items():
            self._scope.loop(partial(self._repeat, what, work), what)

    async def close(self) -> None:
        """Stop measuring."""
        await self._scope.close()
        await self._env.routing.close()

    async def _repeat(self, what: str, work: _Round) -> None:
        while True:
            serving = (owner.serving for owner in self._node.owners.values())
            try:
                await work(
                    [leader for leader in serving if leader is not None and leader.refusal is None]
                )
            except Exception:  # noqa: BLE001  a bug in one round must not freeze the metrics
                _log.exception("failed to %s for the metrics", what)
            await self._node.runtime.sleep_ms(self._interval_ms)
