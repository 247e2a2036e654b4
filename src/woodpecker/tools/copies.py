"""What each kind of copy keeps of a streaming service.

The rows of the table are all that a service stores: each field of each record, and each field and
table of the fold. Rows with the same fate form a *part*. A cell says that a copy keeps the part,
refuses to do without it, or drops it on purpose. The commands print the drops that a user must act
on, and the manual's table is made from the same declaration.

[C1404] No field is stored without such a decision for each kind of copy.

Whoever adds a stored field gives it a part here. ``tests/unit/tools/copies`` fails until then, and
compares each kept row of a real service with that of each copy.
"""

from collections.abc import Iterator, Mapping
from enum import Enum, StrEnum, auto
from typing import NamedTuple


class Copy(StrEnum):
    """The columns of the table."""

    RESTORE = "Restore"
    CHANNEL = "Restore of one channel"
    PROMOTION = "Mirror"
    REPAIR = "Repair"


class Fate(Enum):
    """What a copy does with a part."""

    KEPT = auto()
    REFUSED = auto()
    DROPPED = auto()


class Cell(NamedTuple):
    """One decision.

    Attributes:
        reason: what is refused or left out, or why a drop gives no reader a wrong result.
        is_told: whether the command must say so, because its user has something to do.
    """

    fate: Fate
    reason: str = ""
    is_told: bool = False


class Part(NamedTuple):
    """Rows that share their cells, which are in the order of ``Copy``.

    Attributes:
        fields: the names of the fields, separated by spaces, by the name of their class.
        is_shown: whether users know of it, so that the manual lists it.
    """

    title: str
    fields: Mapping[str, str]
    cells: tuple[Cell, Cell, Cell, Cell]
    is_shown: bool = True

    @property
    def rows(self) -> list[str]:
        """The names of its rows, such as ``Fold.offsets``."""
        return [f"{kind}.{name}" for kind, names in self.fields.items() for name in names.split()]

    def cell(self, copy: Copy) -> Cell:
        """Return what a copy does with it."""
        return self.cells[list(Copy).index(copy)]


def _dropped(reason: str) -> Cell:
    return Cell(Fate.DROPPED, reason)


def _told(reason: str) -> Cell:
    return Cell(Fate.DROPPED, reason, is_told=True)


def _internal(title: str, fields: Mapping[str, str], *cells: Cell) -> Part:
    """Return a part that users do not see. One cell stands for all four."""
    restore, channel, promotion, repair = cells * (len(Copy) // len(cells))
    return Part(title, fields, (restore, channel, promotion, repair), is_shown=False)


_KEPT = Cell(Fate.KEPT)
_TARGETS = _dropped("The target has its own.")
_REBUILT = _dropped("They are rebuilt, and no reader depends on the old ones.")
_NO_SESSION = _dropped("A producer begins a new session in the new channel.")
_ABORTED = _dropped("They are aborted, so no reader sees a part of one.")
_NEWLY_IDLE = _dropped("The time until it expires starts again.")
_JOIN = _dropped("They join again.")
_FIRST_USER = _dropped("The first user who may use one becomes its owner.")

_MESSAGES = (
    Part(
        "Messages, partitions and offsets",
        {
            "VchannelRecord": "name state partitions topic",
            "Fold": "vchannels offsets",
        },
        (_KEPT, _KEPT, _KEPT, _KEPT),
    ),
    Part(
        "Topic settings, retention and protection",
        {"VchannelRecord": "attributes retention_age_s", "Fold": "policies"},
        (
            _KEPT,
            _KEPT,
            Cell(Fate.KEPT, "Other attributes and `expire_after_s` are not copied."),
            _KEPT,
        ),
    ),
    Part(
        "Where messages were removed",
        {"Fold": "starts"},
        (_KEPT, _KEPT, _KEPT, _KEPT),
    ),
    Part(
        "Where partitions were added",
        {"VchannelRecord": "first_partitions", "Fold": "growths"},
        (
            _KEPT,
            _KEPT,
            Cell(Fate.REFUSED, "A replica starts only with `accept_growth=True`."),
            _KEPT,
        ),
    ),
    Part(
        "The source and progress of a mirror",
        {"Fold": "mirrors promotions promoted_copies"},
        (_KEPT, _KEPT, _dropped("The copy has those of its own source."), _KEPT),
    ),
    Part(
        "That a channel is finished",
        {"Fold": "finished"},
        (_KEPT, _KEPT, Cell(Fate.KEPT, "A forced promotion goes by what the copier saw."), _KEPT),
    ),
    Part(
        "The time of a channel's last message",
        {"Fold": "last_writes"},
        (
            _KEPT,
            _KEPT,
            _dropped("The copy has the time at which the message arrived there."),
            _KEPT,
        ),
    ),
    Part(
        "For how long a channel has been idle",
        {"Fold": "time_marks"},
        (_NEWLY_IDLE, _NEWLY_IDLE, _NEWLY_IDLE, _KEPT),
    ),
    Part(
        "What conditional writes rely on",
        {"Fold": "key_guards write_ends writes_from"},
        (
            _KEPT,
            _dropped("An older bookmark conflicts, and the keys are checked again."),
            _dropped("A bookmark of the source is refused, and the keys are checked again."),
            _KEPT,
        ),
    ),
)

_READERS = (
    Part(
        "Subscriptions and queues",
        {"Fold": "subscriptions queues", "VchannelRecord": "single_subscriptions"},
        (
            _KEPT,
            _KEPT,
            Cell(
                Fate.REFUSED,
                "The promotion refuses while one has unfinished messages. "
                'Create them here with `start="latest"`.',
                is_told=True,
            ),
            _KEPT,
        ),
    ),
    Part("Offsets of consumer groups", {"Fold": "groups"}, (_KEPT, _KEPT, _KEPT, _KEPT)),
    Part(
        "Share groups",
        {"Fold": "share_groups"},
        (_KEPT, _KEPT, Cell(Fate.REFUSED, "The promotion names the group."), _KEPT),
    ),
    Part(
        "Members of groups",
        {"Fold": "consumer_groups"},
        (_JOIN, _JOIN, _JOIN, _KEPT),
    ),
    Part(
        "Owners of subscriptions and groups",
        {"Fold": "owners group_owners"},
        (_KEPT, _KEPT, _FIRST_USER, _KEPT),
    ),
    Part(
        "Owners of replicas",
        {"ReplicaRecord": "owner"},
        (_KEPT, _KEPT, _FIRST_USER, _dropped("Only a user with `manage` or `use` can take it.")),
    ),
    Part(
        "Replicas, with their snapshots and holds",
        {
            "ReplicaRecord": "name partition id keep snapshots",
            "SnapshotHead": "replica partition replica_id number token positions messages saved_ms "
            "size node form keep folder objects root",
            "Fold": "holds",
        },
        (
            _KEPT,
            _KEPT,
            Cell(
                Fate.REFUSED,
                "Without the first messages, the promotion names the replica, which does not start.",
            ),
            _KEPT,
        ),
    ),
)

_WRITERS = (
    Part(
        "Sessions of producers",
        {"Fold": "sessions kafka_sessions"},
        (_KEPT, _NO_SESSION, _NO_SESSION, _KEPT),
    ),
    Part(
        "Open transactions",
        {"Fold": "open_txns pending_offsets transactional_ids"},
        (_ABORTED, _ABORTED, Cell(Fate.REFUSED, "The promotion waits for their end."), _KEPT),
    ),
    Part(
        "Keys of broadcasts",
        {"BroadcastKey": "id", "BroadcastRecord": "id targets type state results options"},
        (
            _KEPT,
            Cell(
                Fate.KEPT,
                "Another service needs `--accept-loss` for one that is unfinished or was repaired.",
            ),
            Cell(
                Fate.REFUSED,
                "The promotion refuses while the source has one. Repeat none here.",
                is_told=True,
            ),
            _KEPT,
        ),
    ),
)

_CLUSTER = (
    Part(
        "Users, keys, grants, ACLs and quotas",
        {"Rules": "users acls groups quotas secrets reserving"},
        (
            _KEPT,
            _TARGETS,
            _dropped("The target has its own. `--acls` copies the ACLs."),
            _told(
                "Those that the old metadata lacks are gone and admit nobody, so add them again."
            ),
        ),
    ),
    Part("The demand for logins", {"Rules": "demands_secret"}, (_KEPT, _TARGETS, _TARGETS, _KEPT)),
    Part(
        "The default retention, the feature level and Kafka's cluster id",
        {"TopicDefaults": "retention_ms", "Features": "level", "KafkaBrokers": "cluster brokers"},
        (_KEPT, _TARGETS, _TARGETS, _KEPT),
    ),
    Part(
        "The settings of `assignment policy` and `assignment add`",
        {"Policy": "balance expected_nodes", "Counters": "chosen"},
        (_KEPT, _TARGETS, _TARGETS, _told("They only place logs. Set the later ones again.")),
    ),
)

_INTERNAL = (
    _internal(
        "Logs, and the channels and groups in them",
        {
            "PchannelRecord": "name log is_own mode",
            "VchannelRecord": "vcid request policy_version covered",
            "Counters": "pchannels homes next_broadcast",
            "LayoutRecord": "splits next_child",
            "Fold": "parent ceded features limits counted_from",
        },
        _KEPT, _TARGETS, _TARGETS, _KEPT,
    ),
    _internal(
        "Whether a channel has its own logs",
        {"VchannelRecord": "own_log"},
        _KEPT, _KEPT, _dropped("It only places the channel."), _KEPT,
    ),
    _internal(
        "Whether a broadcast must ask if a channel is finished",
        {"VchannelRecord": "may_be_finished"},
        _KEPT, _dropped("It asks about every restored channel."), _KEPT, _KEPT,
    ),
    _internal(
        "The archive",
        {"Fold": "archives archive_objects"},
        _KEPT, _dropped("The messages are in new slices."), _dropped("The copy has its own."), _KEPT,
    ),
    _internal(
        "What a log remembers against repeats and late requests",
        {"Fold": "broadcasts closed_txns aborted_txns releases"},
        _KEPT,
        _dropped("No such request can reach a new log, which has only committed messages."),
        _dropped("No such request can reach another service, which has only committed messages."),
        _KEPT,
    ),
    _internal(
        "Which offsets of groups are a mirror's copies",
        {"Fold": "mirrored_groups"},
        _KEPT, _dropped("The copier writes those offsets again."), _TARGETS, _KEPT,
    ),
    _internal(
        "Who sent a broadcast, and when its key expires",
        {"BroadcastRecord": "key", "BroadcastExpiry": "due_s ids"},
        _KEPT, _dropped("They are stored again, under new ids."), _TARGETS,
        _dropped("Any user's repeat is recognized, and the time begins again."),
    ),
    _internal(
        "Changes that are under way",
        {
            "VchannelRecord": "deletion pending_deletion deleted_ms is_policy_unsettled growing_to",
            "CatalogHead": "intents",
            "BroadcastRecord": "payload resources reason",
            "BroadcastKey": "before",
            "Counters": "unfinished",
            "LayoutRecord": "attempts cancelled",
            "RestoredLog": "channel vcid log_id term started_ms stage more_vcids",
            "ReplicaRecord": "retired saving pinned is_deleting is_adopting",
            "Fold": "open",
        },
        _dropped("Nobody has been told that they succeeded. Each is finished or undone as a whole."),
    ),
    _internal(
        "Epochs, terms and counters",
        {
            "PchannelRecord": "log_id term epoch",
            "VchannelRecord": "epoch first_epoch",
            "CatalogHead": "floors",
            "Counters": "epoch next_vcid",
            "ReplicaRecord": "next_number",
            "Fold": "next_seq last_tick limit term incarnation is_closed",
        },
        _dropped("The new ones are above all that were given out, or belong to another service."),
    ),
    _internal(
        "Figures and indexes that follow from the rest",
        {
            "VchannelRecord": "pchannel",
            "CatalogHead": "epoch writes pages pending is_checked is_swept removing",
            "CatalogPage": "token channels large",
            "CheckpointsRecord": "checkpoints reserve has_archive",
            "SettingsNote": "kafka defaults splits",
            "AccessNote": "permits denials",
            "ReplicaRecord": "folders stored_bytes",
            "Fold": "kept uncopied changes",
        },
        _REBUILT,
    ),
    _internal(
        "Processes, and the state of the copy itself",
        {
            "CoordinatorRecord": "epoch holder address beat ttl_ms features_max",
            "NodeRecord": "node incarnation address zone features_min features_max draining frozen "
            "is_up beat version host ttl_ms token_prefixes",
            "PchannelRecord": "state owner former",
            "KeptKeys": "issuer keys fetched_us",
            "CutRecord": "state token epoch ends earlier problem",
            "ErasureRecord": "asked done since_us",
            "StampRecord": "number token problem",
            "RestoreRecord": "is_finished backup lacks",
            "Rules": "hold",
        },
        _REBUILT,
    ),
    _internal(
        "A limit that only the first release stored",
        {"VchannelRecord": "retention_bytes"},
        _dropped("It has no effect. The limit on the size is a topic setting."),
    ),
)  # fmt: skip

TABLE = (*_MESSAGES, *_READERS, *_WRITERS, *_CLUSTER, *_INTERNAL)


def left_behind(copy: Copy) -> Iterator[str]:
    """Yield a sentence about each part that a copy lacks, and that its user must see to."""
    for part in TABLE:
        if (cell := part.cell(copy)).is_told:
            yield f"{part.title[0].lower()}{part.title[1:]}. {cell.reason}"
