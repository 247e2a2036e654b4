"""Which of the service's records a backup holds, if they change while the logs are copied."""

from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_store

from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.core.channels.reconciling import marked_records
from woodpecker.streaming.core.cluster.election import NOBODY
from woodpecker.streaming.core.records import (
    Assignment,
    CoordinatorRecord,
    Counters,
    KafkaBroker,
    KafkaBrokers,
    Life,
    Owner,
    PchannelRecord,
    VchannelRecord,
)
from woodpecker.streaming.core.splits.layout import Attempt, LayoutRecord, Split
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup import records as reading
from woodpecker.tools.backup.records import all_of, contents_of, encoded, merged_values, read_values

P0 = PchannelRecord(name="p0", log="stream.p0", log_id="0" * 32, term=3)
OWNER = Owner(node="n1", incarnation="1" * 32, address="here", term=3)
LED = replace(P0, state=Assignment.ASSIGNED, owner=OWNER, former=(OWNER,))
CHANNEL = VchannelRecord(name="t", vcid=1, pchannel="p0", state=Life.ACTIVE)
COORDINATOR = CoordinatorRecord(epoch=4, holder="2" * 32, address="here")
BROKER = KafkaBroker(number=1, node="n1", addresses=(("plain", "here", 9092),))
ATTEMPT = Attempt(parent="p0", token="t", children=("p5002",))
SETTINGS = {
    "attributes": (("a", "b"),),
    "retention_age_s": 5,
    "retention_bytes": 6,
    "policy_version": 7,
    "is_policy_unsettled": True,
}


def split_into(child):
    cession = Cession(parent="p0", child=child, below=9, slots=(1,))
    return Split(cession=cession, seq=5, low=0, tick=6, term=2, log_id="3" * 32, node="n1")


LAYOUT = LayoutRecord(splits=(split_into("p5000"), split_into("p5001")), next_child=5003)


def values(records):
    return {
        key: one if isinstance(one, bytes) else encoded(one)
        for key, one in records.items()
        if one is not None
    }


# For each key: its record before the logs were copied, afterwards, and in the backup.
CHANGES = {
    "stream/node/n1": (b"node", b"node", None),
    codec.alive("stream/node/n1"): (b"alive", b"alive", None),
    "stream/ckpt/log": (b"checkpoints", b"checkpoints", None),
    "stream/b/1": (b"pending", b"done", b"pending"),
    "stream/b/2": (None, b"done", None),
    "stream/bkey/old": (b"1", b"2", b"1"),
    "stream/bkey/new": (None, b"2", None),
    "stream/p/p0": (replace(P0, term=2), LED, P0),
    "stream/p/p1": (None, replace(LED, name="p1"), None),
    "stream/access": (b"granted", b"revoked", b"revoked"),
    "stream/defaults": (None, b"set", b"set"),
    "stream/layout": (LAYOUT, replace(LAYOUT, attempts=(ATTEMPT,), cancelled=(ATTEMPT,)), LAYOUT),
    "stream/counters": (
        Counters(next_vcid=2, unfinished=(1,)),
        Counters(next_vcid=9, unfinished=(2,)),
        Counters(next_vcid=9, unfinished=(1,)),
    ),
    "stream/coordinator": (None, COORDINATOR, replace(COORDINATOR, holder=NOBODY, address="")),
    "stream/kafka": (
        None,
        KafkaBrokers(cluster="c", brokers=(BROKER,)),
        KafkaBrokers(cluster="c", brokers=(replace(BROKER, addresses=()),)),
    ),
}


def test_a_backup_has_the_records_of_a_stopped_service_whose_logs_it_has():
    before, after, kept = (
        values({key: row[column] for key, row in CHANGES.items()}) for column in range(3)
    )
    assert merged_values(before, after) == kept


@pytest.mark.parametrize(
    ("old", "new", "kept"),
    [
        pytest.param(None, {}, None, id="created"),
        pytest.param({}, {"partitions": 4, **SETTINGS}, SETTINGS, id="grown and altered"),
        pytest.param({}, *[{"state": Life.DELETING}] * 2, id="being deleted"),
        pytest.param({}, {"state": Life.DELETED}, None, id="deleted"),
        pytest.param({}, {"vcid": 2, **SETTINGS}, None, id="replaced"),
        pytest.param({}, {"vcid": 2, "state": Life.DELETING}, None, id="replaced, being deleted"),
        pytest.param({}, {"vcid": 2, "state": Life.DELETED}, None, id="replaced and deleted"),
        pytest.param({"state": Life.DELETED}, {"vcid": 2}, None, id="created again"),
        pytest.param({"pchannel": "p1"}, {"pchannel": "p1"}, None, id="in a newer log"),
    ],
)
def test_a_channel_keeps_its_earlier_record_with_its_later_settings(old, new, kept):
    def with_channel(fields):
        channel = None if fields is None else replace(CHANNEL, **fields)
        return values({"stream/p/p0": P0, "stream/vc/t": channel})

    assert merged_values(with_channel(old), with_channel(new)) == with_channel(kept)


def test_a_change_of_leaders_is_no_change_of_contents():
    def contents(changes):
        return contents_of(values({"stream/p/p0": P0, "stream/vc/t": CHANNEL} | changes))

    leaders = {"stream/p/p0": LED, "stream/coordinator": COORDINATOR, "stream/node/n1": b"node"}
    assert contents(leaders) == contents({})
    assert contents({"stream/p/p1": P0}) != contents({})
    assert contents({"stream/vc/t": replace(CHANNEL, partitions=2)}) != contents({})


@pytest.mark.parametrize("page", [1, 2, 1000])
@on_virtual_time
async def test_all_records_are_read_and_each_child_of_a_split_has_one(page, monkeypatch):
    monkeypatch.setattr(reading, "LISTED_AT_ONCE", page)
    stored = values(
        {f"stream/vc/{name}": replace(CHANNEL, name=name) for name in ("0", "a", "z", "zz")}
        | {"stream/layout": LAYOUT, "stream/p/p0": P0, "stream/p/p5000": replace(LED, name="p5000")}
        | {"stream/access": b"first", "stream/write/of/a/later/version": b"last"}
    )
    child = PchannelRecord(name="p5001", log="stream.p5001", log_id="3" * 32, term=2)
    async with a_store() as store:
        metadata = store.environment.catalog.store
        for key, value in (stored | {"meta/cut": b"not copied"}).items():
            await metadata.put(key, value, expect=None)
        found = await read_values(StreamRecords(metadata, store.environment.runtime), {})
    assert found == stored | values({"stream/p/p5001": child})


@pytest.mark.parametrize("later", [{"state": Life.DELETED}, {"vcid": 9}])
def test_a_deletion_between_two_pages_of_records_restores_no_part_of_the_topic(later):
    topic = replace(CHANNEL, partitions=2)
    second = replace(CHANNEL, name="t:1", vcid=2, topic="t")
    before = {"stream/p/p0": P0, "stream/vc/t": topic, "stream/vc/t:1": second}
    after = before | {"stream/vc/t:1": replace(second, **later)}
    merged = merged_values(values(before), values(after))
    records = marked_records(all_of(merged, codec.VCHANNELS), held={}, deleted=())
    assert [record.name for record in records if record.state is Life.ACTIVE] == []
