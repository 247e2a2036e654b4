"""What the bucket remembers about a service, and what follows from that once its metadata is old.

- [C600] The bucket notes whether logins are demanded. A demand is final. The note that a service is
  open is believed only if the newest stamp has a mark. Stamps pass that on, except those of older
  versions, which note nothing.
- [C601] Open rules are closed if a demand is noted or remembered, or if the metadata is old and
  nothing shows that the service was open. Only in the last case can an operator open them again.
- [C602] The ids of the cluster and its brokers, the default retention and the splits are noted from
  metadata that has passed a check of the stamps. A repair brings them back.
- [C603] A repair removes a default retention that no current note confirms. A topic whose age
  differs from the resulting default keeps its age, and no longer follows the default.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import replace
from enum import Enum, auto

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.grants import LoginHold, Rules
from woodpecker.streaming.core.backup.stamps import PREFIX, keeps_notes, stamps_in
from woodpecker.streaming.core.channels.default_retention import FOREVER, is_outdated, without_mark
from woodpecker.streaming.core.records import KafkaBrokers, TopicDefaults, VchannelRecord
from woodpecker.streaming.core.splits.layout import Split

# The notes lie among the stamps, so that one listing finds both.
DEMANDED, OPEN = f"{PREFIX}note-logins-demanded", f"{PREFIX}note-logins-open"
_SETTINGS = re.compile(rf"{PREFIX}note-settings-[0-9]{{20}}-[0-9a-f]{{32}}")


class Logins(Enum):
    """What is known about a service apart from its metadata."""

    DEMANDED = auto()
    OPEN = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsNote:
    """The records that no log shows. The brokers have no addresses here.

    ``splits`` stands in for the origins that versions before 0.4.0 did not store [C454].
    """

    kafka: KafkaBrokers | None = None
    defaults: TopicDefaults | None = None
    splits: tuple[Split, ...] = ()


def are_current(keys: Iterable[str]) -> bool:
    """Return whether the notes in a listing have kept up with its stamps."""
    stamps = stamps_in(keys)
    return not stamps or keeps_notes(max(stamps))


def logins_in(keys: Collection[str]) -> Logins:
    """Return what a listing of the stamps and notes says about logins [C600]."""
    if DEMANDED in keys:
        return Logins.DEMANDED
    return Logins.OPEN if OPEN in keys and are_current(keys) else Logins.UNKNOWN


def logins_of(rules: Rules) -> Logins:
    """Return what current rules say about logins."""
    if rules.is_open:
        return Logins.OPEN
    return Logins.UNKNOWN if rules.hold is LoginHold.UNKNOWN else Logins.DEMANDED


def safe_rules(rules: Rules, known: Logins, *, is_old: bool) -> Rules:
    """Return rules that admit nobody without a login whom the service may have refused [C601]."""
    if known is Logins.DEMANDED and logins_of(rules) is not Logins.DEMANDED:
        return replace(rules, demands_secret=True, hold=LoginHold.USERS_LOST)
    if known is Logins.UNKNOWN and is_old and rules.is_open:
        return replace(rules, demands_secret=True, hold=LoginHold.UNKNOWN)
    return rules


def settings_in(keys: Iterable[str]) -> list[str]:
    """Return the keys of the notes of settings, with the newest one last."""
    return sorted(filter(_SETTINGS.fullmatch, keys))


def next_settings(earlier: Collection[str], digest: str) -> str:
    """Return the key of a note of settings that follows the ``earlier`` ones."""
    number = int(max(earlier).split("-")[-2]) + 1 if earlier else 1
    return f"{PREFIX}note-settings-{number:020d}-{digest}"


def only_ids(known: KafkaBrokers) -> KafkaBrokers:
    """Return the record without the brokers' addresses."""
    return replace(known, brokers=tuple(replace(one, addresses=()) for one in known.brokers))


def with_ids(stored: KafkaBrokers | None, noted: KafkaBrokers | None) -> KafkaBrokers | None:
    """Add the noted ids that the record lacks. Stored ids stay, because clients may know them."""
    if stored is None or noted is None:
        return stored or noted
    nodes, numbers = {one.node for one in stored.brokers}, {one.number for one in stored.brokers}
    lost = [one for one in noted.brokers if one.node not in nodes and one.number not in numbers]
    return replace(stored, brokers=tuple(sorted((*stored.brokers, *lost), key=lambda b: b.number)))


def safe_defaults(noted: SettingsNote, keys: Iterable[str]) -> TopicDefaults:
    """Return the defaults for repaired metadata, whose own may be old [C603]."""
    return (noted.defaults if are_current(keys) else None) or TopicDefaults()


def keeping_age(topic: VchannelRecord, defaults: TopicDefaults) -> VchannelRecord:
    """Return a record whose age the default does not change. It may have been pinned [C603]."""
    default_ms = FOREVER if defaults.retention_ms is None else defaults.retention_ms
    if not is_outdated(topic.attributes, default_ms):
        return topic
    return replace(topic, attributes=without_mark(topic.attributes))
