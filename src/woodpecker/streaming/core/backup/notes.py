"""The rules for the service's notes, which keep outdated metadata from undoing a safety setting.

Metadata can be restored from an old copy, or be lost. It could then admit a revoked user, or expire
messages too early. So the service also writes these settings to the bucket, as small objects called
notes, and a repair trusts whichever of the two is stricter.

- [C600] A note records whether logins are required. Once required, they stay so. A note that the
  service is open counts only if the newest stamp is marked as keeping notes. Each stamp inherits
  that mark, except the stamps of older versions, which write no notes.
- [C601] If a note or a process's memory shows that logins were ever required, the metadata must not
  allow anonymous clients. Neither may old metadata, unless something shows that the service was
  open. Only in this second case can an operator open the service again.
- [C602] A note has the ids of the cluster and its brokers, the default retention and the splits. It
  is written only from metadata that the stamps show to be current. A repair restores these values.
- [C603] A repair removes a default retention that no current note confirms. A topic whose retention
  differs from the resulting default keeps its own, and no longer follows the default.
- [C1011] When logins are first required, the note is written before the metadata. If the note
  cannot be written, the change is refused.
- [C1012] A change that takes access away is confirmed only once a note lists the access that
  remains. A process deletes only the notes that it listed before it read the rules for its own
  note.
- [C1013] A repair keeps only the access that all those notes allow. If there is no note, a service
  with users stays stopped until the operator has confirmed the users.
- [C1014] A topic's protection is confirmed only once it has a note, and a repair restores it.
"""

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from enum import Enum, auto

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.acls import Acl
from woodpecker.streaming.core.access.grants import Grant, LoginHold, Rules, User
from woodpecker.streaming.core.backup.stamps import PREFIX, keeps_notes, stamps_in
from woodpecker.streaming.core.channels.default_retention import FOREVER, is_outdated, without_mark
from woodpecker.streaming.core.records import (
    KafkaBroker,
    KafkaBrokers,
    TopicDefaults,
    VchannelRecord,
)
from woodpecker.streaming.core.splits.layout import Split

# The notes lie among the stamps, so that one listing finds both.
DEMANDED, OPEN = f"{PREFIX}note-logins-demanded", f"{PREFIX}note-logins-open"
ACCESS = f"{PREFIX}note-access-"
# There can be a note for every topic, so these stay out of the listing of the stamps.
PROTECTED = "protected/"
_SETTINGS = re.compile(rf"{PREFIX}note-settings-[0-9]{{20}}-[0-9a-f]{{32}}")


class Logins(Enum):
    """Whether a service requires logins, according to evidence outside its metadata."""

    DEMANDED = auto()
    OPEN = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsNote:
    """The settings that cannot be rebuilt from any log. The brokers have no addresses here.

    ``splits`` stands in for the origins that versions before 0.4.0 did not store [C454].
    """

    kafka: KafkaBrokers | None = None
    defaults: TopicDefaults | None = None
    splits: tuple[Split, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessNote:
    """The access that the rules allow and deny. It has only digests, so it leaks no login.

    Attributes:
        permits: a digest of each user, credential, grant, secret, and ACL that allows something.
    """

    permits: tuple[str, ...] = ()
    denials: tuple[Acl, ...] = ()


def are_current(keys: Iterable[str]) -> bool:
    """Return whether the writer of the newest stamp in a listing also wrote notes."""
    stamps = stamps_in(keys)
    return not stamps or keeps_notes(max(stamps))


def logins_in(keys: Collection[str]) -> Logins:
    """Return what a listing of the stamps and notes says about logins [C600]."""
    if DEMANDED in keys:
        return Logins.DEMANDED
    return Logins.OPEN if OPEN in keys and are_current(keys) else Logins.UNKNOWN


def logins_of(rules: Rules) -> Logins:
    """Return whether the rules require logins. A mere precaution counts as unknown."""
    if rules.is_open:
        return Logins.OPEN
    return Logins.UNKNOWN if rules.hold is LoginHold.UNKNOWN else Logins.DEMANDED


def safe_rules(rules: Rules, known: Logins, *, is_old: bool) -> Rules:
    """Require logins if the service may have required them before the metadata was lost [C601]."""
    if known is Logins.DEMANDED and logins_of(rules) is not Logins.DEMANDED:
        return replace(rules, demands_secret=True, hold=LoginHold.USERS_LOST)
    if known is Logins.UNKNOWN and is_old and rules.is_open:
        return replace(rules, demands_secret=True, hold=LoginHold.UNKNOWN)
    return rules


def access_in(keys: Iterable[str]) -> list[str]:
    """Return the keys of the notes of access."""
    return sorted(key for key in keys if key.startswith(ACCESS))


def access_of(rules: Rules) -> AccessNote:
    """Return the note that describes these rules."""
    permits: set[str] = set()

    def collect(permit: str) -> bool:
        permits.add(permit)
        return True

    _with_valid_permits(rules, collect)
    return _access_note(permits, (acl for acl in rules.acls if acl.is_deny))


def takes_away(before: Rules, after: Rules) -> bool:
    """Return whether going back to ``before`` would allow anything that ``after`` does not."""
    old, new = access_of(before), access_of(after)
    return strictest([old, new]) != strictest([old])


def strictest(notes: Sequence[AccessNote]) -> AccessNote:
    """Return what all notes allow, and what any note denies.

    The result is safe because at least one of the notes is current [C1012].
    """
    permits = set(notes[0].permits).intersection(*(note.permits for note in notes))
    return _access_note(permits, (acl for note in notes for acl in note.denials))


def amended(noted: AccessNote, before: Rules, after: Rules) -> AccessNote:
    """Apply the change from ``before`` to ``after`` to a note that is newer than both."""
    old, new = access_of(before), access_of(after)
    permits = _apply_difference(noted.permits, old.permits, new.permits)
    return _access_note(permits, _apply_difference(noted.denials, old.denials, new.denials))


def within(rules: Rules, noted: AccessNote) -> Rules:
    """Return outdated rules without the access that the note no longer allows [C1013]."""
    kept = _with_valid_permits(rules, frozenset(noted.permits).__contains__)
    if not set(noted.denials) <= set(kept.acls):
        kept = replace(kept, acls=tuple(sorted({*kept.acls, *noted.denials})))
    return kept if rules.is_open or not kept.is_open else replace(kept, demands_secret=True)


def _apply_difference[T](found: Iterable[T], old: Iterable[T], new: Iterable[T]) -> set[T]:
    return (set(found) - (set(old) - set(new))) | (set(new) - set(old))


def _access_note(permits: Iterable[str], denials: Iterable[Acl]) -> AccessNote:
    return AccessNote(permits=tuple(sorted(permits)), denials=tuple(sorted(set(denials))))


def _with_valid_permits(rules: Rules, is_valid: Callable[[str], bool]) -> Rules:
    """Return the rules with only the valid permits. What goes into a digest is a stored format."""

    def has(*parts: str) -> bool:
        return is_valid(hashlib.sha256("\n".join(parts).encode()).hexdigest()[:16])

    def granted(kind: str, name: str, grants: Iterable[Grant]) -> tuple[Grant, ...]:
        return tuple(grant for grant in grants if has(kind, name, grant.right, grant.names))

    def allows(acl: Acl) -> bool:
        kind = "prefix" if acl.is_prefix else "literal"
        return has("acl", acl.user, acl.host, acl.operation, acl.resource, kind, acl.name)

    def limited(user: User) -> User:
        name, certificate = user.name, user.certificate
        return replace(
            user,
            keys=tuple(key for key in user.keys if has("key", name, key.sha256.stored.hex())),
            passwords=tuple(
                password
                for password in user.passwords
                if has("password", name, password.key.stored.hex())
            ),
            certificate=certificate
            if certificate and has("certificate", name, certificate)
            else "",
            grants=granted("grant", name, user.grants),
        )

    groups = {name: granted("group", name, held) for name, held in rules.groups.items()}
    return replace(
        rules,
        users={name: limited(user) for name, user in rules.users.items() if has("user", name)},
        groups={name: held for name, held in groups.items() if held},
        acls=tuple(acl for acl in rules.acls if acl.is_deny or allows(acl)),
        secrets=tuple(secret for secret in rules.secrets if has("secret", secret)),
    )


def protected_in(keys: Iterable[str]) -> set[int]:
    """Return the vcids of the topics whose protection is noted."""
    return {int(name) for key in keys if (name := key.removeprefix(PROTECTED)).isdecimal()}


def settings_in(keys: Iterable[str]) -> list[str]:
    """Return the keys of the notes of settings, with the newest one last."""
    return sorted(filter(_SETTINGS.fullmatch, keys))


def next_settings(earlier: Collection[str], digest: str) -> str:
    """Return the key of a note of settings that follows the ``earlier`` ones."""
    number = int(max(earlier).split("-")[-2]) + 1 if earlier else 1
    return f"{PREFIX}note-settings-{number:020d}-{digest}"


def only_ids(known: KafkaBrokers) -> KafkaBrokers:
    """Return the record without the brokers' addresses."""
    ids = (KafkaBroker(number=one.number, node=one.node, addresses=()) for one in known.brokers)
    return replace(known, brokers=tuple(ids))


def with_ids(stored: KafkaBrokers | None, noted: KafkaBrokers | None) -> KafkaBrokers | None:
    """Add the noted ids that the record lacks. Stored ids stay, because clients may know them."""
    if stored is None or noted is None:
        return stored or noted
    nodes, numbers = (
        {broker.node for broker in stored.brokers},
        {broker.number for broker in stored.brokers},
    )
    lost = [
        broker
        for broker in noted.brokers
        if broker.node not in nodes and broker.number not in numbers
    ]
    return replace(stored, brokers=tuple(sorted((*stored.brokers, *lost), key=lambda b: b.number)))


def safe_defaults(noted: SettingsNote, keys: Iterable[str]) -> TopicDefaults:
    """Return the defaults for repaired metadata, whose own may be old [C603]."""
    return (noted.defaults if are_current(keys) else None) or TopicDefaults()


def keeping_age(topic: VchannelRecord, defaults: TopicDefaults) -> VchannelRecord:
    """Return the topic with its retention pinned, if the default would change it [C603].

    The old metadata cannot show whether an operator has pinned the retention since.
    """
    default_ms = FOREVER if defaults.retention_ms is None else defaults.retention_ms
    if not is_outdated(topic.attributes, default_ms):
        return topic
    return replace(topic, attributes=without_mark(topic.attributes))
