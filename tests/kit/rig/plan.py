"""The shape of a load: its clients, their topics and their pace."""

import itertools
from dataclasses import dataclass, field
from typing import Any

from woodpecker.streaming.core.groups.records import home_of

ORDERS, LEDGER, STATE, JOBS = "orders", "ledger", "state", "jobs"
EXPIRING, TRIMMED, COPIES = "expiring", "trimmed", ("left", "right")
DEAD_LETTERS, QUEUE, SUBSCRIPTION, COUNTERS = "jobs.failed", "jobs.workers", "mailer", "counters"
NATIVE_FOLLOWER, KAFKA_FOLLOWER = "native follower", "Kafka follower"
PATIENCE_S, ACK_WAIT_S = 180.0, 4.0

# These are the clients that write, with their topics.
WRITERS = {
    "kafka": (ORDERS,),
    "native": (ORDERS,),
    "native transactions": (ORDERS,),
    "transactions": (LEDGER,),
    "compacted": (STATE,),
    "queue": (JOBS,),
    "acks=1": (ORDERS,),
    "retention": (EXPIRING, TRIMMED),
    "copies": COPIES,
}
# A load has these clients only on request. "offsets" commits a group's offset, "topics" creates and
# deletes topics, and "copies" is a consume-transform-produce loop, which needs "followers".
EXTRA = ("acks=1", "retention", "copies", "offsets", "topics")
ALL = (*(one for one in WRITERS if one not in EXTRA), "groups", "subscription", "followers")
ONLY_KAFKA = ("kafka", "transactions", "groups", "acks=1", "copies", "offsets", "topics")
QUICK_KAFKA = {"reconnect.backoff.max.ms": 1000, "session.timeout.ms": 10_000}
HEAVY = {"rate": 60.0, "burst": 7, "pace_s": 0.3}


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The options of a ``Load``.

    Attributes:
        brokers, addresses: where Kafka's clients and native ones connect.
        logs: each of this many logs coordinates one group and one transactional id.
        rate: the messages a second that Kafka's ``producers`` together send to each topic.
        burst: the messages that a native producer sends to a partition at once.
        pace_s: how long a native producer rests after a burst. Transactions rest twice as long.
        open_s: Kafka's transactions stay open for this long instead of resting, unless it is 0.
        sizes: each message's size in bytes is drawn from these.
        reopen_s: how often the subscription is reopened. Groups rejoin 20 times less often. With 0,
            each keeps one handle.
        workers: the number of separate processes that run jobs and make copies. With 0, the
            process of the other clients does that.
        has_bad_jobs: some jobs fail, are slow, or kill their worker. It needs ``workers``.
        is_ordered: the queue delivers the jobs of each key in order.
        ack_wait_s: how long a worker may hold a job.
        stalled_s: a transactional producer is replaced if it takes this long to send its offsets.
        modes: the mode of each topic that has its own.
        kafka, native: options for librdkafka and for ``connect``, such as those of TLS.
    """

    brokers: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    clients: tuple[str, ...] = ALL
    partitions: int = 3
    logs: int = 3
    rate: float = 4.0
    producers: int = 1
    burst: int = 1
    pace_s: float = 0.7
    open_s: float = 0.0
    sizes: tuple[int, ...] = (10, 500, 1500)
    reopen_s: float = 3.0
    workers: int = 0
    has_bad_jobs: bool = False
    is_ordered: bool = False
    ack_wait_s: float = ACK_WAIT_S
    stalled_s: float = 25.0
    modes: dict[str, str] = field(default_factory=dict)
    kafka: dict[str, Any] = field(default_factory=QUICK_KAFKA.copy)
    native: dict[str, Any] = field(default_factory=dict)
    patience_s: float = PATIENCE_S

    @property
    def topics(self) -> list[str]:
        return sorted({topic for client in self.clients for topic in WRITERS.get(client, ())})

    def among_topics(self, *wanted: str) -> list[str]:
        return [topic for topic in self.topics if topic in wanted]

    def names(self, prefix: str) -> list[str]:
        """Return for each log a name of a group, or a transactional id, that it coordinates."""
        names = (f"{prefix}-{number}" for number in itertools.count())
        return [
            next(name for name in names if home_of(name, self.logs) == log)
            for log in range(self.logs)
        ]

    def readers(self, client: str) -> list[tuple[str, str]]:
        """Return the topic and the name of each of a client's readers that read in order."""
        followers = [NATIVE_FOLLOWER, *([KAFKA_FOLLOWER] if self.brokers else [])]
        topics, names = {
            "groups": ([ORDERS], self.names("readers")),
            "subscription": ([ORDERS, LEDGER], [SUBSCRIPTION]),
            "followers": ([ORDERS, LEDGER, *COPIES], followers),
        }.get(client, ([], []))
        return list(itertools.product(self.among_topics(*topics), names))

    def lanes(self, client: str) -> int:
        """Return in how many lanes a client notes its progress."""
        protocols = 2 if self.brokers else 1
        per_partition = {"compacted": protocols, "retention": 2 * protocols, "queue": 2}
        whole = {"transactions": self.logs, "offsets": 1, "topics": 1}
        count = len(self.readers(client)) or per_partition.get(client, 1)
        return whole.get(client, count * self.partitions)

    def kafka_options(self, more: dict[str, Any] | None = None) -> dict[str, Any]:
        options = {"bootstrap.servers": ",".join(self.brokers)} | self.kafka | (more or {})
        if "group.id" not in options:
            # A producer would warn about these.
            options.pop("fetch.wait.max.ms", None)
            options.pop("session.timeout.ms", None)
        return options
