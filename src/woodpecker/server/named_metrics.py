"""The metrics whose labels name topics, consumer groups, subscriptions and replicas."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from woodpecker.observability.prometheus import PREFIX
from woodpecker.streaming.meters.board import highest, summed
from woodpecker.streaming.meters.service import Meters

MIRROR_AGE = "mirror_complete_age_seconds"
_REPLICA = ("topic", "replica", "partition")
# Kubernetes gives every series a label `node` of its own.
_NODE, _SNAPSHOT = (*_REPLICA, "replica_node"), (*_REPLICA, "rank")
# The help text and the labels of each metric.
GAUGES = {
    "topic_size_bytes": ("size of the stored messages in the partitions led here", ("topic",)),
    "kafka_group_lag_messages": (
        "offsets between a consumer group's commits and the end of the topic",
        ("group", "topic"),
    ),
    "subscription_lag_messages": (
        "messages that a subscription has not acknowledged, in the partitions led here",
        ("subscription", "topic", "kind"),
    ),
    "subscription_held_bytes": (
        "bytes that a subscription keeps beyond the topic's retention, in the partitions led here",
        ("subscription", "topic"),
    ),
    "mirror_stopped": ("1 if a mirrored topic is no longer copied, otherwise 0", ("topic",)),
    MIRROR_AGE: (
        "time since the mirrored partitions led here had all that their source had",
        ("topic",),
    ),
    "iceberg_misfit_rows": ("rows of an Iceberg table that have an error", ("table", "topic")),
    "iceberg_misfits_rising": (
        "1 if the share of such rows has risen in the last commits, otherwise 0",
        ("table", "topic"),
    ),
    "iceberg_sink_stopped": ("1 if a table's sink has stopped, otherwise 0", ("table", "topic")),
    "replica_nodes": ("nodes of a replica that have reported lately", _REPLICA),
    "replica_snapshot_faults": (
        "nodes that cannot save, damaged snapshots, and failures to remove old ones",
        _REPLICA,
    ),
    "replica_lag_messages": (
        "messages beyond a node's last report, or else the newest snapshot",
        _NODE,
    ),
    "replica_lag_seconds": (
        "age of the oldest message that a node or a stopped replica lacks",
        _NODE,
    ),
    "replica_stuck_seconds": (
        "time for which a node has failed or been behind without cause",
        _NODE,
    ),
    "replica_snapshot_age_seconds": ("age of a snapshot; the newest has rank 0", _SNAPSHOT),
    "replica_snapshot_size_bytes": ("size of the state in a snapshot", _SNAPSHOT),
    "replica_vanished_nodes": ("nodes that fell silent without closing or a successor", _REPLICA),
}
# These are in the order of ``Totals``.
COUNTERS = {
    "topic_messages": "messages written to the partitions led here",
    "topic_bytes": "bytes written to the partitions led here",
    "topic_delivered_messages": "messages sent to consumers from the partitions led here",
}
MISSING_LOGS = "kafka_group_lag_missing_logs"


class NamedCollector(Collector):
    """The meters' results for one scrape. Create it on the event loop, and collect in any thread."""

    def __init__(self, meters: Meters) -> None:
        boards = (
            meters.topics.sizes,
            meters.groups.lags,
            meters.subscriptions.lags,
            meters.subscriptions.held,
            meters.mirrors.stops,
            meters.mirrors.ages,
            meters.sinks.misfits,
            meters.sinks.rises,
            meters.sinks.stops,
            meters.replicas.nodes,
            meters.replicas.faults,
            meters.replicas.lags,
            meters.replicas.lag_ages,
            meters.replicas.stuck,
            meters.replicas.snapshot_ages,
            meters.replicas.snapshot_sizes,
            meters.replicas.vanished,
        )
        self._gauges = [(board.current(), board.named) for board in boards]
        self._totals = meters.topics.totals
        self._missing_logs = meters.groups.missing_logs

    def collect(self) -> Iterator[Metric]:
        """Yield all families."""
        for (name, (meaning, labels)), found in zip(GAUGES.items(), self._gauges, strict=True):
            gauge = GaugeMetricFamily(PREFIX + name, meaning, labels=labels)
            for values, value in (highest if name.endswith("_seconds") else summed)(*found).items():
                gauge.add_metric(values, value)
            yield gauge
        for column, (name, meaning) in enumerate(COUNTERS.items()):
            counter = CounterMetricFamily(PREFIX + name, meaning, labels=("topic",))
            for values, totals in self._totals.items():
                counter.add_metric(values, totals[column])
            yield counter
        meaning = "logs whose leaders did not answer, so that the lag of groups may be too low"
        yield GaugeMetricFamily(PREFIX + MISSING_LOGS, meaning, self._missing_logs)
