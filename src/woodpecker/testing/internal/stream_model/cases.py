"""All parts of the models of streaming."""

from __future__ import annotations

from woodpecker.testing.internal.stream_model.access_notes import ACCESS_NOTES
from woodpecker.testing.internal.stream_model.archive.cases import ARCHIVE
from woodpecker.testing.internal.stream_model.archive.join_cases import JOINS
from woodpecker.testing.internal.stream_model.archive.overlap_cases import OVERLAP
from woodpecker.testing.internal.stream_model.catalog.cases import CATALOG
from woodpecker.testing.internal.stream_model.compact import COMPACTED
from woodpecker.testing.internal.stream_model.consumers import CONSUMERS
from woodpecker.testing.internal.stream_model.cursors import CURSORS
from woodpecker.testing.internal.stream_model.defaults import TOPIC_DEFAULTS
from woodpecker.testing.internal.stream_model.first_batches import FIRST_BATCHES
from woodpecker.testing.internal.stream_model.groups import GROUPS
from woodpecker.testing.internal.stream_model.growth import GROWTH
from woodpecker.testing.internal.stream_model.leader_epochs import LEADER_EPOCHS
from woodpecker.testing.internal.stream_model.logins import LOGINS
from woodpecker.testing.internal.stream_model.mirrors import MIRRORS
from woodpecker.testing.internal.stream_model.produce.cases import PRODUCE
from woodpecker.testing.internal.stream_model.queues.cases import QUEUES
from woodpecker.testing.internal.stream_model.reading import READ
from woodpecker.testing.internal.stream_model.records import RECORDS
from woodpecker.testing.internal.stream_model.replicas.cases import REPLICAS
from woodpecker.testing.internal.stream_model.restores.cases import RESTORES
from woodpecker.testing.internal.stream_model.sink_tombstones import SINK_TOMBSTONES
from woodpecker.testing.internal.stream_model.sinks import SINKS
from woodpecker.testing.internal.stream_model.splits.cases import SPLITS
from woodpecker.testing.internal.stream_model.stamps import STAMPS
from woodpecker.testing.internal.stream_model.starts import STARTS
from woodpecker.testing.internal.stream_model.subscriptions import SUBSCRIPTIONS
from woodpecker.testing.internal.stream_model.tail import TAIL
from woodpecker.testing.internal.stream_model.ticks.cases import TICKS
from woodpecker.testing.internal.stream_model.transaction_cases import TRANSACTIONS

PARTS = (
    PRODUCE,
    TICKS,
    READ,
    TAIL,
    CURSORS,
    SUBSCRIPTIONS,
    GROUPS,
    CONSUMERS,
    RECORDS,
    FIRST_BATCHES,
    LEADER_EPOCHS,
    COMPACTED,
    TOPIC_DEFAULTS,
    GROWTH,
    CATALOG,
    RESTORES,
    STAMPS,
    LOGINS,
    ACCESS_NOTES,
    TRANSACTIONS,
    ARCHIVE,
    OVERLAP,
    JOINS,
    STARTS,
    QUEUES,
    MIRRORS,
    SPLITS,
    SINKS,
    SINK_TOMBSTONES,
    REPLICAS,
)
