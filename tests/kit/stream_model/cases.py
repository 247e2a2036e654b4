"""All parts of the models of streaming."""

from tests.kit.stream_model.access_notes import ACCESS_NOTES
from tests.kit.stream_model.archive.cases import ARCHIVE
from tests.kit.stream_model.archive.join_cases import JOINS
from tests.kit.stream_model.archive.links import LINKS
from tests.kit.stream_model.archive.overlap_cases import OVERLAP
from tests.kit.stream_model.catalog.cases import CATALOG
from tests.kit.stream_model.channel_life import CHANNEL_LIFE
from tests.kit.stream_model.compact import COMPACTED
from tests.kit.stream_model.conditions import CONDITIONS
from tests.kit.stream_model.consumers import CONSUMERS
from tests.kit.stream_model.cursors import CURSORS
from tests.kit.stream_model.defaults import TOPIC_DEFAULTS
from tests.kit.stream_model.erasure import ERASURE
from tests.kit.stream_model.first_batches import FIRST_BATCHES
from tests.kit.stream_model.groups import GROUPS
from tests.kit.stream_model.growth import GROWTH
from tests.kit.stream_model.leader_epochs import LEADER_EPOCHS
from tests.kit.stream_model.logins import LOGINS
from tests.kit.stream_model.mirrors import MIRRORS
from tests.kit.stream_model.produce.cases import PRODUCE
from tests.kit.stream_model.queues.cases import QUEUES
from tests.kit.stream_model.reading import READ
from tests.kit.stream_model.records import RECORDS
from tests.kit.stream_model.removals import REMOVALS
from tests.kit.stream_model.replicas.cases import REPLICAS
from tests.kit.stream_model.restores.cases import RESTORES
from tests.kit.stream_model.sink_tombstones import SINK_TOMBSTONES
from tests.kit.stream_model.sinks import SINKS
from tests.kit.stream_model.splits.cases import SPLITS
from tests.kit.stream_model.stamps import STAMPS
from tests.kit.stream_model.starts import STARTS
from tests.kit.stream_model.subscriptions import SUBSCRIPTIONS
from tests.kit.stream_model.tail import TAIL
from tests.kit.stream_model.ticks.cases import TICKS
from tests.kit.stream_model.transaction_cases import TRANSACTIONS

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
    CONDITIONS,
    CATALOG,
    CHANNEL_LIFE,
    ERASURE,
    RESTORES,
    STAMPS,
    LOGINS,
    ACCESS_NOTES,
    TRANSACTIONS,
    ARCHIVE,
    OVERLAP,
    JOINS,
    LINKS,
    STARTS,
    REMOVALS,
    QUEUES,
    MIRRORS,
    SPLITS,
    SINKS,
    SINK_TOMBSTONES,
    REPLICAS,
)
