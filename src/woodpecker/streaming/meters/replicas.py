"""Measures the nodes and snapshots of all replicas, by asking the coordinator."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.replicas import health
from woodpecker.streaming.client.replicas.descriptions import ReplicaDescription, describe_replicas
from woodpecker.streaming.meters.board import NAME_MAX_CHARS, Board, Labels, Turns
from woodpecker.streaming.node.leader import PchannelLeader

# Every service has this log, so exactly one process measures, wherever the coordinator runs.
MEASURING_LOG = "p0"
# Each round asks the leader of every partition that a node follows.
INTERVAL_MS = 15_000


class ReplicaMeter:
    """The labels begin with the topic, the replica, and its partition or "".

    Attributes:
        lags, lag_ages, stuck: end in the node's name, which is "" for a replica without a node.
        snapshot_ages, snapshot_sizes: end in the snapshot's rank, which unlike its number starts no
            new series with each save.
    """

    def __init__(self, limit: int, env: Environment) -> None:
        self._boards = [Board(limit, env.runtime) for _ in range(8)]
        self.nodes, self.faults, self.lags, self.lag_ages, self.stuck = self._boards[:5]
        self.snapshot_ages, self.snapshot_sizes, self.vanished = self._boards[5:]
        self._env = env
        self._turns = Turns(env.runtime)
        self._due_ms = 0.0

    async def measure(self, leaders: Sequence[PchannelLeader]) -> None:
        """Take new readings. There are none while the coordinator does not answer."""
        runtime = self._env.runtime
        leader = next((leader for leader in leaders if leader.name == MEASURING_LOG), None)
        if leader is None or runtime.monotonic_ms() < self._due_ms:
            return
        readings: dict[Board, dict[Labels, int]] = {board: {} for board in self._boards}
        with suppress(WoodpeckerError):
            self._due_ms = runtime.monotonic_ms() + INTERVAL_MS
            for replica in await describe_replicas(self._env):
                for board, labels, value in self._read(replica, runtime.now_us() / 1e6):
                    readings[board][labels] = max(int(value), readings[board].get(labels, 0))
                    await self._turns.step()
        for board, reading in readings.items():
            await board.publish({leader: reading})

    def _read(
        self, replica: ReplicaDescription, now_s: float
    ) -> Iterator[tuple[Board, Labels, float]]:
        own = (
            replica.channel,
            replica.name,
            "" if replica.partition is None else str(replica.partition),
        )
        yield self.nodes, own, len(replica.nodes)
        yield self.faults, own, len(health.snapshot_faults(replica))
        yield self.vanished, own, len(replica.vanished)
        if replica.lag_messages is not None and replica.lag_s is not None:
            yield self.lags, (*own, ""), replica.lag_messages
            yield self.lag_ages, (*own, ""), replica.lag_s
        for node in replica.nodes:
            labels = *own, node.name[:NAME_MAX_CHARS]
            yield self.stuck, labels, health.stuck_s(node)
            if node.lag_messages is not None and node.lag_s is not None:
                yield self.lags, labels, node.lag_messages
                yield self.lag_ages, labels, node.lag_s
        listed = [snapshot for snapshot in replica.snapshots if not snapshot.is_retired]
        for rank, snapshot in enumerate(listed):
            if snapshot.saved_at is not None:
                labels = *own, str(rank)
                yield self.snapshot_ages, labels, now_s - snapshot.saved_at.timestamp()
                yield self.snapshot_sizes, labels, snapshot.size
