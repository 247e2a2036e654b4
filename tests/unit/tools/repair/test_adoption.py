"""How a service takes in the log of a restored channel [C245]."""

from dataclasses import replace

import pytest

from woodpecker.streaming.core.backup import adoption
from woodpecker.streaming.core.backup.adoption import LASTS_MS, RestoredLog, Stage
from woodpecker.streaming.core.channels import modes
from woodpecker.streaming.core.mirror import source
from woodpecker.streaming.core.records import Life, VchannelRecord

WRITING = RestoredLog(channel="a", vcid=7, log_id="first", term=1, started_ms=3 * LASTS_MS)
ADOPTED, ABANDONED = (
    replace(WRITING, channel="", stage=one) for one in (Stage.ADOPTED, Stage.ABANDONED)
)
TOPIC = VchannelRecord(
    name="a", vcid=7, pchannel="p40000", state=Life.CREATING, request="restore-1"
)


@pytest.mark.parametrize(
    ("found", "channel", "age_ms", "expected"),
    [
        (WRITING, "a", 0, True),
        (WRITING, "b", LASTS_MS - 1, False),
        (WRITING, "b", LASTS_MS, True),
        (WRITING, "b", -LASTS_MS, True),
        (ADOPTED, "a", LASTS_MS, False),
        (ABANDONED, "a", LASTS_MS, False),
    ],
)
def test_a_restore_abandons_only_unfinished_ones_of_its_channel_or_of_another_day(
    found, channel, age_ms, expected
):
    assert adoption.is_superseded(found, channel, found.started_ms + age_ms) is expected


def test_only_the_first_decision_about_the_same_attempt_counts():
    assert adoption.decided(WRITING, 7, Stage.ADOPTED) == ADOPTED
    assert adoption.decided(WRITING, 8, Stage.ADOPTED) == WRITING
    assert adoption.decided(ADOPTED, 7, Stage.ABANDONED) == ADOPTED
    assert adoption.decided(ABANDONED, 7, Stage.ADOPTED) == ABANDONED
    assert adoption.is_at(ADOPTED, 7, Stage.ADOPTED)
    assert not adoption.is_at(ADOPTED, 8, Stage.ADOPTED)
    assert not adoption.is_at(WRITING, 7, Stage.ADOPTED)


def test_a_name_is_taken_only_if_it_is_new_or_its_abandoned_log_was_cleared():
    new = replace(WRITING, vcid=9, log_id="second")
    assert adoption.reserved(None, None, new) == new
    assert adoption.reserved(ABANDONED, ABANDONED, new) == new
    assert adoption.reserved(ABANDONED, replace(ABANDONED, vcid=1), new) == ABANDONED
    assert adoption.reserved(ADOPTED, ADOPTED, new) == ADOPTED


def test_an_ordinary_topic_does_not_count_as_restored_for_its_log_or_its_request_alone():
    assert adoption.is_from_backup(TOPIC)
    assert not adoption.is_from_backup(replace(TOPIC, request="1"))
    assert not adoption.is_from_backup(replace(TOPIC, pchannel="p0"))


def test_restored_partitions_follow_their_topic_in_its_log_with_its_mode_and_source():
    mode = modes.with_mark(((modes.PREFIX + modes.MODE, "object"),))
    mirrored = source.with_source(mode, source.MirrorSource(servers="there", topic_id="1"))
    topic = replace(TOPIC, partitions=3, retention_age_s=60, attributes=mirrored)
    parts = adoption.partitions_of(topic)
    same = {"pchannel": "p40000", "state": Life.ACTIVE, "retention_age_s": 60, "covered": 1}
    assert [replace(one, attributes=()) for one in parts] == [
        VchannelRecord(name="a:1", vcid=8, topic="a", **same),
        VchannelRecord(name="a:2", vcid=9, topic="a", **same),
    ]
    for attributes in (one.attributes for one in parts):
        assert modes.mode_of(attributes) == "object"
        assert source.begins_mirrored(attributes)
        assert source.ADDED not in attributes
