"""The settings of one broker, and the names that they have in Kafka. Pure."""

from collections.abc import Mapping

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.groups import consumer, share_settings
from woodpecker.kafka.groups.values import FIRST_WAIT_MS, SESSION_MAX_MS, SESSION_MIN_MS
from woodpecker.streaming.core.queues.records import DELIVERIES_MAX, LOCK_MAX_MS
from woodpecker.streaming.core.records import MOST_PARTITIONS
from woodpecker.streaming.core.write.kafka_admission import BATCH_MAX_BYTES

INT_MAX = 0x7FFFFFFF
AUTO_CREATE = "auto.create.topics.enable"
MAY_DELETE = "delete.topic.enable"
# By Kafka's name: the field of ``BrokerSettings``, and its lowest and highest value.
NUMBERS = {
    "num.partitions": ("partitions", 1, MOST_PARTITIONS),
    "message.max.bytes": ("batch_max_bytes", 0, BATCH_MAX_BYTES),
    "group.initial.rebalance.delay.ms": ("first_wait_ms", 0, INT_MAX),
    "group.min.session.timeout.ms": ("session_min_ms", 1, INT_MAX),
    "group.max.session.timeout.ms": ("session_max_ms", 1, INT_MAX),
    "group.consumer.heartbeat.interval.ms": ("consumer_heartbeat_ms", 1, INT_MAX),
    "group.consumer.session.timeout.ms": ("consumer_session_ms", 1, INT_MAX),
    "group.share.heartbeat.interval.ms": ("share_heartbeat_ms", 100, INT_MAX),
    "group.share.session.timeout.ms": ("share_session_ms", 1_000, INT_MAX),
    "group.share.delivery.count.limit": ("share_deliveries", 1, DELIVERIES_MAX),
    "group.share.record.lock.duration.ms": ("lock_ms", 1_000, LOCK_MAX_MS),
    "group.share.min.record.lock.duration.ms": ("lock_min_ms", 1_000, LOCK_MAX_MS),
    "group.share.max.record.lock.duration.ms": ("lock_max_ms", 1_000, LOCK_MAX_MS),
}
# In each row, the first field must stay below the second by at least this much.
_ORDER = (
    ("session_min_ms", "session_max_ms", 0),
    ("consumer_heartbeat_ms", "consumer_session_ms", 1),
    ("share_heartbeat_ms", "share_session_ms", 1),
    ("lock_min_ms", "lock_ms", 0),
    ("lock_ms", "lock_max_ms", 0),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerSettings:
    """Holds what Kafka has in ``server.properties``. ``NUMBERS`` has Kafka's names for the fields.

    Attributes:
        auto_create: Whether a missing topic is created when a client asks for it.
        may_delete: Whether clients may delete topics.
        cluster_id: The cluster id of a new store, or "" for a random one.
        first_id: The id of the first broker of a store.
        ignores_denials: Whether a DENY would have no effect, because all users are super users.
        is_for_tests: Whether this is the test broker. Like Kafka, it refuses a replication factor
            of 0, and accepts a PLAIN login without TLS.
    """

    auto_create: bool = True
    may_delete: bool = True
    cluster_id: str = ""
    first_id: int = 1
    ignores_denials: bool = False
    is_for_tests: bool = False
    partitions: int = 1
    batch_max_bytes: int = BATCH_MAX_BYTES
    first_wait_ms: int = FIRST_WAIT_MS
    session_min_ms: int = SESSION_MIN_MS
    session_max_ms: int = SESSION_MAX_MS
    consumer_heartbeat_ms: int = consumer.HEARTBEAT_MS
    consumer_session_ms: int = consumer.SESSION_MS
    share_heartbeat_ms: int = share_settings.number_of({}, share_settings.HEARTBEAT_MS)
    share_session_ms: int = share_settings.number_of({}, share_settings.SESSION_MS)
    share_deliveries: int = share_settings.number_of({}, share_settings.DELIVERY_LIMIT)
    lock_ms: int = share_settings.number_of({}, share_settings.LOCK_MS)
    lock_min_ms: int = share_settings.LOCKS_MS[0]
    lock_max_ms: int = share_settings.LOCKS_MS[-1]

    @property
    def share_defaults(self) -> Mapping[str, str]:
        """The settings of a share group that has none of its own."""
        return {
            share_settings.HEARTBEAT_MS: str(self.share_heartbeat_ms),
            share_settings.SESSION_MS: str(self.share_session_ms),
            share_settings.DELIVERY_LIMIT: str(self.share_deliveries),
            share_settings.LOCK_MS: str(self.lock_ms),
        }

    def by_kafkas_names(self) -> dict[str, str]:
        """Return the values that DescribeConfigs shows."""
        numbers = {name: str(getattr(self, row[0])) for name, row in NUMBERS.items()}
        switches = {AUTO_CREATE: self.auto_create, MAY_DELETE: self.may_delete}
        return {name: str(is_on).lower() for name, is_on in switches.items()} | numbers

    def check(self) -> None:
        """Raise InvalidRequest if two settings contradict each other."""
        names = {row[0]: name for name, row in NUMBERS.items()}
        for lower, upper, gap in _ORDER:
            low, high = getattr(self, lower), getattr(self, upper)
            if low + gap > high:
                raise InvalidRequest(
                    f"{names[lower]} ({low}) must be {'less than' if gap else 'at most'} "
                    f"{names[upper]} ({high}): change one of them"
                )


DEFAULTS = BrokerSettings()
