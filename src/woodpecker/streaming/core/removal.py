"""Who may remove a message. Every remover asks ``limit_of``, and reports the holds that it returns.

- [C1420] ``EFFECTS`` says for each kind of removal what each kind of holder does to it. A remover
  asks again in the step in which it writes its record, because a hold may be new.
- [C1031] No hold ends by itself, so the leader reports who holds back the most.
- [C1032] Only a forced trim passes a subscription, a queue or a replica. Kafka's DeleteRecords cannot
  say that it is forced, and its callers take success to mean that the records are gone, so it is
  refused instead of being limited.
- [C1421] A Kafka group that has committed in any partition of a channel holds all of them, and those
  without a commit from their start.
- [C1422] A replica may add up changes, so compaction keeps all that its oldest snapshot lacks.
"""

import shlex
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum

from msgspec import Struct

from woodpecker.streaming.core.values import Position

NOT_HELD = 1 << 62
_NOWHERE = Position(NOT_HELD)


class HolderKind(StrEnum):
    """Who can need messages. Sinks and redrives have subscriptions."""

    SUBSCRIPTION = "subscription"
    QUEUE = "queue"
    BACKUP = "backup"  # a running one needs the originals of new dead letters [C133]
    REPLICA = "replica"
    GROUP = "group"
    SHARE_GROUP = "share group"


class Removal(StrEnum):
    """Why messages can go."""

    RETENTION = "retention"
    EXPIRY = "the expiry of an idle channel"
    MIRROR = "a mirror's source"
    DELETE_RECORDS = "DeleteRecords"
    TRIM = "a trim"
    REPLICA_TRIM = "a replica's trim"
    OLD_VALUES = "compaction of older values"
    TOMBSTONES = "compaction of tombstones"
    FORCED_TRIM = "a forced trim"
    DELETION = "a deletion"


class Effect(StrEnum):
    """What a removal does about a holder that needs some of its messages."""

    PASSES = "passes"
    STOPS = "stops"  # it removes what lies before the hold
    IS_REFUSED = "is refused"  # it removes nothing
    ASKS = "asks"  # it passes, but its preview names the holder


def _row(*effects: Effect) -> Mapping[HolderKind, Effect]:
    return dict(zip(HolderKind, effects, strict=True))


_PASSES, _STOPS, _REFUSED, _ASKS = Effect
# fmt: off
EFFECTS: Mapping[Removal, Mapping[HolderKind, Effect]] = {
    #                            subscr.   queue     backup    replica   group    share group
    Removal.RETENTION:      _row(_STOPS,   _STOPS,   _STOPS,   _STOPS,   _PASSES, _PASSES),
    Removal.EXPIRY:         _row(_STOPS,   _STOPS,   _STOPS,   _STOPS,   _PASSES, _PASSES),
    Removal.MIRROR:         _row(_STOPS,   _STOPS,   _STOPS,   _STOPS,   _PASSES, _PASSES),
    Removal.DELETE_RECORDS: _row(_REFUSED, _REFUSED, _REFUSED, _REFUSED, _PASSES, _PASSES),
    Removal.TRIM:           _row(_STOPS,   _STOPS,   _STOPS,   _STOPS,   _STOPS,  _STOPS),
    Removal.REPLICA_TRIM:   _row(_STOPS,   _STOPS,   _STOPS,   _STOPS,   _STOPS,  _STOPS),
    Removal.OLD_VALUES:     _row(_PASSES,  _PASSES,  _PASSES,  _STOPS,   _PASSES, _PASSES),
    Removal.TOMBSTONES:     _row(_STOPS,   _STOPS,   _STOPS,   _STOPS,   _PASSES, _PASSES),
    Removal.FORCED_TRIM:    _row(_ASKS,    _ASKS,    _ASKS,    _ASKS,    _ASKS,   _ASKS),
    Removal.DELETION:       _row(_ASKS,    _ASKS,    _ASKS,    _ASKS,    _ASKS,   _ASKS),
}
# fmt: on

# The name of a subscription or queue has no space, so these labels cannot be taken for one.
_LABEL_PREFIXES = {
    HolderKind.REPLICA: "replica.",
    HolderKind.GROUP: "group ",
    HolderKind.SHARE_GROUP: "share group ",
    HolderKind.BACKUP: "backup ",
}


class MessageHold(Struct, frozen=True):
    """Somebody needs a partition's messages from a position on, or from an offset on."""

    kind: HolderKind
    name: str
    position: Position = _NOWHERE
    offset: int = NOT_HELD

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"

    @property
    def label(self) -> str:
        """The holder's name in ``ChannelTrim`` and in metrics."""
        return _LABEL_PREFIXES.get(self.kind, "") + self.name

    def needs(self, end: tuple[int, int], end_offset: int) -> bool:
        """Whether it needs one of the messages that end at this position and offset."""
        return (self.position.seq, self.position.index) < end or self.offset < end_offset


class Limit(Struct, frozen=True):
    """How far one removal may go in one partition.

    Attributes:
        position, offset: the messages from either of them on stay.
        holds: those that the removal stops at, is refused by or asks about, the slowest first.
    """

    position: tuple[int, int] = (NOT_HELD, 0)
    offset: int = NOT_HELD
    holds: tuple[MessageHold, ...] = ()

    def keeps(self, end: tuple[int, int], end_offset: int) -> bool:
        """Whether it forbids removing the messages that end at this position and offset."""
        return self.position < end or self.offset < end_offset

    def needing(self, end: tuple[int, int], end_offset: int = 0) -> list[MessageHold]:
        """Return the holds that need one of those messages."""
        return [hold for hold in self.holds if hold.needs(end, end_offset)]


NO_LIMIT = Limit()


class UnfinishedRemoval(Struct, frozen=True):
    """What a replica or a mirror's source has given up, and a holder may still need.

    Attributes:
        end: the position or the offset below which all should go.
        replica: the name of the replica that trims.
        groups: where Kafka's groups stood at the last attempt.
        is_held: a holder has stopped that attempt.
    """

    removal: Removal
    end: Position | int
    replica: str = ""
    groups: tuple[MessageHold, ...] = ()
    is_held: bool = False


def limit_of(
    removal: Removal,
    holds: Iterable[MessageHold],
    effects: Mapping[Removal, Mapping[HolderKind, Effect]] = EFFECTS,
) -> Limit:
    """Return how far a removal may go among a partition's holds, and who stops it [C1420]."""
    row = effects[removal]
    heeded = [hold for hold in holds if row[hold.kind] is not Effect.PASSES]
    heeded.sort(key=lambda hold: (hold.position, hold.offset, hold.name))
    binding = [hold for hold in heeded if row[hold.kind] is not Effect.ASKS]
    first = binding[0].position if binding else _NOWHERE
    offset = min((hold.offset for hold in binding), default=NOT_HELD)
    return Limit((first.seq, first.index), offset, tuple(heeded))


def holder_of(label: str, position: Position = _NOWHERE) -> MessageHold:
    """Return the holder that a label names. A queue looks like a subscription."""
    for kind, prefix in _LABEL_PREFIXES.items():
        if label.startswith(prefix):
            return MessageHold(kind, label.removeprefix(prefix), position)
    return MessageHold(HolderKind.SUBSCRIPTION, label, position)


def labels_that_stop(removal: Removal, labels: Iterable[str]) -> Iterator[str]:
    """Yield those of the labels in the preview of a forced trim that another removal heeds."""
    return (hold.label for hold in limit_of(removal, map(holder_of, labels)).holds)


def release_command(hold: MessageHold, channel: str) -> str:
    """Return the command that ends a hold for good, or "" if it ends without one."""
    match hold.kind:
        case HolderKind.BACKUP:
            return ""
        case HolderKind.GROUP:
            words = ["group", "delete", hold.name]
        case HolderKind.REPLICA:
            words = ["replica", "delete", channel, hold.name]
        case _:
            words = ["subscription", "delete", channel, hold.name]
    return shlex.join(["woodpecker", *words])


def refusal_text(hold: MessageHold, channel: str) -> str:
    """Say why a removal that would have passed a hold has removed nothing."""
    waiting = {
        HolderKind.BACKUP: "wait until it has finished",
        HolderKind.REPLICA: "let it save newer snapshots",
    }.get(hold.kind, "let it catch up")
    command = release_command(hold, channel)
    return (
        f"{hold.kind} {hold.name!r} still needs some of these messages, so none was removed: "
        f"{waiting}, {command and f'delete it with `{command}`, '}"
        "or use `woodpecker channel trim --force`"
    )
