"""What the stamps and notes in the bucket say about old metadata [C451, C457, C600-C603]."""

from dataclasses import replace
from hashlib import sha256

import pytest

from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.acls import Acl, Operation, Resource
from woodpecker.streaming.core.access.grants import LoginHold, Rules
from woodpecker.streaming.core.backup import notes, stamps
from woodpecker.streaming.core.backup.notes import DEMANDED, OPEN, Logins, SettingsNote
from woodpecker.streaming.core.backup.stamps import Stamp, StampRecord
from woodpecker.streaming.core.channels.default_retention import FOREVER, following
from woodpecker.streaming.core.records import (
    KafkaBroker,
    KafkaBrokers,
    Life,
    TopicDefaults,
    VchannelRecord,
)

RANDOM = "a" * 32
MARKED, OF_OLDER_VERSION = Stamp(9, RANDOM + "01"), Stamp(10, RANDOM)
CLOSED = Rules(demands_secret=True)
GUESSED, USERS_LOST = (replace(CLOSED, hold=h) for h in (LoginHold.UNKNOWN, LoginHold.USERS_LOST))


@pytest.mark.parametrize(
    ("stamp", "expected"),
    [(Stamp(4, "b"), True), (Stamp(5, "a"), True), (Stamp(5, "b"), False), (Stamp(6, "a"), False)],
)
def test_a_record_covers_its_own_stamp_and_earlier_ones(stamp, expected):
    record = StampRecord(number=5, token="a")
    assert stamps.covers(record, stamps.stamps_in([Stamp(1, "c").key, OPEN, stamp.key])) is expected
    assert stamps.continues(record, stamp) is expected
    assert not stamps.continues(replace(record, problem="stopped"), stamp)
    assert not stamps.continues(record, None)


def test_only_an_update_of_the_notes_brings_back_the_mark_that_an_older_version_dropped():
    assert stamps.next_record(Stamp(0, ""), RANDOM).stamp == (1, MARKED.token)
    assert stamps.next_record(MARKED, RANDOM).stamp == (10, MARKED.token)
    assert stamps.next_record(OF_OLDER_VERSION, RANDOM).stamp == (11, RANDOM)
    assert stamps.next_record(OF_OLDER_VERSION, RANDOM, has_noted=True).stamp == (11, MARKED.token)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ([], Logins.UNKNOWN),
        ([MARKED.key], Logins.UNKNOWN),
        ([OPEN], Logins.OPEN),
        ([OPEN, MARKED.key, Stamp(8, RANDOM).key], Logins.OPEN),
        ([OPEN, MARKED.key, OF_OLDER_VERSION.key], Logins.UNKNOWN),
        ([OPEN, DEMANDED, MARKED.key], Logins.DEMANDED),
    ],
)
def test_a_service_counts_as_open_only_by_a_current_note(keys, expected):
    assert notes.logins_in(keys) is expected


@pytest.mark.parametrize(
    ("rules", "known", "if_current", "if_old"),
    [
        (Rules(), Logins.OPEN, Rules(), Rules()),
        (Rules(), Logins.UNKNOWN, Rules(), GUESSED),
        (Rules(), Logins.DEMANDED, USERS_LOST, USERS_LOST),
        (GUESSED, Logins.DEMANDED, USERS_LOST, USERS_LOST),
        (GUESSED, Logins.OPEN, GUESSED, GUESSED),
        (CLOSED, Logins.UNKNOWN, CLOSED, CLOSED),
        (CLOSED, Logins.DEMANDED, CLOSED, CLOSED),
    ],
)
def test_rules_admit_no_stranger_whom_the_service_may_have_refused(
    rules, known, if_current, if_old
):
    assert notes.safe_rules(rules, known, is_old=False) == if_current
    assert notes.safe_rules(rules, known, is_old=True) == if_old


def test_the_digests_in_a_note_of_access_are_a_stored_format():
    rules = users.with_user(Rules(), "ann", certificate="a", grants=[users.make_grant("read", "t")])
    rules = users.with_acls(rules, [Acl(Resource.TOPIC, "t", True, "ann", Operation.READ)])
    texts = (
        "user\nann",
        "certificate\nann\na",
        "grant\nann\nread\nt",
        "acl\nann\n*\nread\ntopic\nprefix\nt",
        "secret\ns",
    )
    permits = notes.access_of(users.with_secret(rules, "s")).permits
    assert set(permits) == {sha256(text.encode()).hexdigest()[:16] for text in texts}


def test_only_a_change_that_allows_less_takes_access_away():
    before = users.with_user(Rules(), "ann", certificate="old")
    deny = Acl(Resource.TOPIC, "t", False, "ann", Operation.READ, is_deny=True)
    assert not notes.takes_away(before, users.with_user(before, "bob"))
    assert not notes.takes_away(users.with_acls(before, [deny]), before)
    assert notes.takes_away(before, users.with_acls(before, [deny]))
    assert notes.takes_away(before, users.with_user(before, "ann", certificate="new"))


def test_the_removal_of_all_users_does_not_open_a_service():
    before = replace(users.with_user(Rules(), "ann"), demands_secret=False)
    assert notes.within(before, notes.AccessNote()) == Rules(demands_secret=True)


def test_each_note_of_the_settings_follows_the_last_whatever_its_digest():
    keys = []
    for number in range(11):
        keys.append(notes.next_settings(keys, f"{99 - number:032}"))
    assert notes.settings_in([OPEN, MARKED.key, *reversed(keys)]) == keys
    assert keys[-1] == f"stamps/note-settings-{11:020}-{89:032}"


def brokers(cluster, addresses=(), **numbers):
    listed = (KafkaBroker(number=n, node=node, addresses=addresses) for node, n in numbers.items())
    return KafkaBrokers(cluster=cluster, brokers=tuple(listed))


def test_noted_brokers_return_unless_their_name_or_number_is_in_use():
    stored, noted = brokers("new", a=2, b=3), brokers("old", lost=1, c=2, b=4, last=5)
    assert notes.with_ids(stored, noted) == brokers("new", lost=1, a=2, b=3, last=5)
    assert (notes.with_ids(stored, None), notes.with_ids(None, noted)) == (stored, noted)
    assert notes.only_ids(brokers("new", (("", "host", 9092),), a=2, b=3)) == stored


def test_a_default_retention_needs_a_current_note():
    noted = SettingsNote(defaults=TopicDefaults(retention_ms=5_000))
    assert notes.safe_defaults(noted, [MARKED.key]) == noted.defaults
    assert notes.safe_defaults(noted, [MARKED.key, OF_OLDER_VERSION.key]) == TopicDefaults()
    assert notes.safe_defaults(SettingsNote(), [MARKED.key]) == TopicDefaults()


@pytest.mark.parametrize("default_ms", [None, 5_000, 9_000])
@pytest.mark.parametrize("inherited_ms", [None, 5_000])
def test_a_topic_goes_on_following_the_default_only_if_that_keeps_its_age(inherited_ms, default_ms):
    attributes, age_s = following((("own", "kept"),), inherited_ms or FOREVER)
    topic = VchannelRecord(
        name="a",
        vcid=1,
        pchannel="p0",
        state=Life.ACTIVE,
        attributes=attributes,
        retention_age_s=age_s,
    )
    expected = (
        topic if inherited_ms == default_ms else replace(topic, attributes=(("own", "kept"),))
    )
    assert notes.keeping_age(topic, TopicDefaults(retention_ms=default_ms)) == expected
