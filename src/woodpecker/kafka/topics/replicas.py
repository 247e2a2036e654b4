"""Chooses the brokers that Metadata lists as the replicas of a partition.

The store protects the data, so only the leader matters. But tools count the list and may recreate a
topic whose count is wrong, so it always has as many entries as the topic has declared. Consumers
take a partition to be local in the rack of every listed replica (KIP-881), so all entries are in
the leader's zone. Where that zone has too few live brokers, they are repeated.
"""

from collections.abc import Callable, Sequence
from itertools import cycle, islice

from woodpecker.kafka.topics.topic_settings import MIN_IN_SYNC
from woodpecker.kafka.topics.values import BrokerAddress, Topic
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.topics_api import NewTopic
from woodpecker.streaming.core.channels.modes import MODE
from woodpecker.streaming.core.channels.topic_attributes import Attributes

# This is no topic setting, because tools remove the settings that they have not declared.
FACTOR = "kafka-replication-factor"
# It bounds the size of Metadata responses.
MAX_FACTOR = 32


def bounded(factor: int) -> int:
    """Return the factor that is reported for a declared one. -1 asks for the default, which is 1."""
    return min(max(factor, 1), MAX_FACTOR)


def declared_factor(topic: NewTopic, *, is_strict: bool) -> int:
    """Return the factor of a new topic. Raises: KafkaRefusal, if the request contradicts itself.

    Kafka refuses any numbers beside a list of replicas, but those that agree with it do no harm.
    It also refuses 0, which Go's clients send for a field that is not set. Unless ``is_strict``,
    0 counts as -1.
    """
    unset = (-1,) if is_strict else (-1, 0)
    count, factor, assigned = topic.num_partitions, topic.replication_factor, topic.assignments
    if not assigned:
        if factor < 1 and factor not in unset:
            text = f"the replication factor is {factor}: give 1 or more, or -1 for the default"
            raise KafkaRefusal(Error.INVALID_REPLICATION_FACTOR, text)
        return bounded(factor)
    listed = len(assigned[0].broker_ids)
    if count not in (*unset, len(assigned)) or factor not in (*unset, listed):
        text = (
            f"{count} partitions with a replication factor of {factor} do not match the list of "
            f"{len(assigned)} with {listed} replicas: give -1 for both, or leave the list out"
        )
        raise KafkaRefusal(Error.INVALID_REQUEST, text)
    if sorted(assignment.partition_index for assignment in assigned) != list(range(len(assigned))):
        text = f"the list of replicas must name each of the partitions 0 to {len(assigned) - 1}"
        raise KafkaRefusal(Error.INVALID_REPLICA_ASSIGNMENT, text)
    check_replicas([assignment.broker_ids for assignment in assigned], len(assigned))
    return bounded(listed)


def own_mode(topic: Topic) -> str:
    """Return the mode that a topic has chosen, or "" if it follows the cluster."""
    return topic.settings[MODE].strip().lower() if MODE in topic.active else ""


def check_copies(
    has_one_disk: Callable[[str], bool], mode: str, factor: int = 1, min_in_sync: str | None = None
) -> None:
    """Refuse to promise several copies of a topic that lies on one disk. Raises: KafkaRefusal."""
    if factor > 1:
        code, asked = Error.INVALID_REPLICATION_FACTOR, f"a replication factor of {factor}"
    elif min_in_sync is not None and int(min_in_sync) > 1:
        code, asked = Error.INVALID_CONFIG, f"{MIN_IN_SYNC}={int(min_in_sync)}"
    else:
        return
    if has_one_disk(mode):
        text = (
            f"{asked} is refused, because mode file keeps new messages on one disk: give 1, or use "
            "mode object on a bucket or mode quorum, which survive the loss of a disk"
        )
        raise KafkaRefusal(code, text)


def check_replicas(replicas: Sequence[Sequence[int]], count: int) -> None:
    """Raise KafkaRefusal unless these can be the replicas of so many new partitions."""
    if len(replicas) != count:
        text = f"{count} partitions are added, but replicas are listed for {len(replicas)}"
        raise KafkaRefusal(Error.INVALID_REPLICA_ASSIGNMENT, f"{text}: leave the list out")
    if not replicas[0] or len(set(map(len, replicas))) > 1:
        text = "each partition must have the same number of replicas, and at least one"
        raise KafkaRefusal(Error.INVALID_REPLICA_ASSIGNMENT, text)


def factor_of(attributes: Attributes) -> int:
    """Return the replication factor of a channel. Attributes are free text."""
    try:
        return bounded(int(dict(attributes).get(FACTOR, 1)))
    except ValueError:
        return 1


class Placement:
    """Lists replicas among the live brokers.

    Attributes:
        numbers: The broker id of each node.
        key: Is equal for placements that give the same answers.
    """

    def __init__(self, brokers: Sequence[BrokerAddress]) -> None:
        self.numbers = {broker.node: broker.number for broker in brokers}
        self.key = tuple((broker.node, broker.number, broker.zone) for broker in brokers)
        self._zones = {broker.number: broker.zone for broker in brokers}
        self._lists: dict[tuple[str, int], tuple[int, ...]] = {}

    @property
    def controller(self) -> int:
        """The broker to which clients send administrative requests. Any broker serves them."""
        return min(self._zones, default=-1)

    def replicas(self, leader: str, factor: int) -> tuple[int, ...]:
        """Return ``factor`` broker ids, beginning with the leader's if that is a live broker."""
        if (leader, factor) not in self._lists:
            first = self.numbers.get(leader, self.controller)
            peers = [number for number, zone in self._zones.items() if zone == self._zones[first]]
            peers.sort(key=lambda number: (number < first, number))
            self._lists[leader, factor] = tuple(islice(cycle(peers), factor))
        return self._lists[leader, factor]
