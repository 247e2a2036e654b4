"""The producer of a partition that a program may have chosen with ``Channel.partition_of``."""

from reprlib import repr as brief

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.messages import Item
from woodpecker.streaming.client.write.conditions import Condition, conflict
from woodpecker.streaming.client.write.names import PartitionProducer
from woodpecker.streaming.client.write.produce_stream import ProduceLane
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core.channels.partitioning import moved_to


class ShardProducer(PartitionProducer):
    """Refuses a key that added partitions have moved away since the program divided its keys.

    Other writers send that key to its new partition. No cut would then order its messages.

    Args:
        whole: the layout of the handle that this partition's handle came from.
    """

    def __init__(
        self, env: Environment, lane: ProduceLane, layout: Layout, name: str | None,
        queue_max_bytes: int | None, whole: Layout,
    ) -> None:  # fmt: skip
        super().__init__(env, lane, layout, name, queue_max_bytes)
        self._whole = whole
        self._route = self._checked

    def _checked(self, item: Item) -> Producer:
        """Return this producer as the one for a single message, unless its key has moved."""
        if not isinstance(item, bytes):
            self._check_keys([item])
        return self

    def check_batch(self, messages: list[Item]) -> int:
        """See ``Producer``."""
        self._check_keys(messages)
        return super().check_batch(messages)

    def _part_with(self, messages: list[Item], condition: Condition) -> Producer:
        self._check_keys(messages)
        number, partitions = self._layout.first_number, self._whole.partitions
        known = condition.boundaries
        # A bookmark of the whole channel lacks a partition that was added later.
        if max(partitions[0].first_partitions, 1) <= len(known) <= number and all(
            at in known and condition.origin(at).vcid == partitions[at].vcid
            for at in range(len(known))
        ):
            raise conflict(self.session.what, None)
        return self

    def _check_keys(self, messages: list[Item]) -> None:
        count, number = len(self._whole.partitions), self._layout.first_number
        # The leader may know of a growth before this client does [C961].
        self.session.divided_by = count if self._whole.divided_by else 0
        if not (earlier := self._whole.divided_by - {count}):
            return
        for item in messages:
            key = None if isinstance(item, bytes) else item.key
            if key is not None and (home := moved_to(key, number, earlier, count)) is not None:
                raise InvalidRequest(
                    f"channel {self._whole.first.name!r} has grown to {count} partitions, which "
                    f"moved the key {brief(key)} from partition {number} to {home}. Nothing was "
                    "sent, because it could lose its order here: ask partition_of again"
                )
