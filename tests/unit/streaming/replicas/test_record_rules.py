"""The limits of a replica's record, and the rules that the model's few snapshots do not reach."""

from dataclasses import replace
from itertools import pairwise

from woodpecker.log.rules.channel_snapshots import SnapshotPosition
from woodpecker.streaming.codec.replicas import decode_replica, encode_replica
from woodpecker.streaming.core.replicas import garbage, names, rules
from woodpecker.streaming.core.replicas.records import (
    MOST_SNAPSHOTS,
    KeepPolicy,
    ReplicaRecord,
    SaveLease,
    SnapshotFolder,
    SnapshotHead,
)

ID, TOKEN, HOUR_US = "a" * 32, "b" * 32, 3_600_000_000
EMPTY = ReplicaRecord(name="n" * 200, id=ID)
OWN = SnapshotFolder()


def saved(record, keep, now_us, folder=OWN):
    number = record.next_number
    lease = SaveLease(number=number, token=TOKEN, session="s" * 64, folder=folder)
    head = SnapshotHead(
        replica=record.name,
        replica_id=ID,
        number=number,
        token=TOKEN,
        positions=(SnapshotPosition(number, tick=now_us),),
    )
    return rules.listed(rules.begun(record, lease, keep), head, (), now_us)


def test_a_long_history_is_thinned_evenly_and_still_begins_before_its_span():
    record, keep = EMPTY, KeepPolicy(history_s=400 * 3_600)
    for hour in range(1, 601):
        record = saved(record, keep, hour * HOUR_US)
        assert (rules.held_from(record, hour * HOUR_US) == rules.START) == (hour <= 401)
    numbers = [snapshot.number for snapshot in record.snapshots]
    assert (len(numbers), numbers[:2]) == (MOST_SNAPSHOTS, [600, 599])
    assert 190 < numbers[-1] < 200 <= numbers[-2]
    assert max(newer - older for newer, older in pairwise(numbers)) <= 10


def test_the_largest_record_fits_its_cursor():
    record, keep = EMPTY, KeepPolicy(snapshots=MOST_SNAPSHOTS, history_s=1 << 40)
    text = rules.clipped('\x00"\\\U0001f600' * 1_000)
    for number in range(1, 300):
        folder = SnapshotFolder(prefix="p" * 80, log=f"{number:200}", store=text)
        record = rules.pinned(saved(record, keep, (1 << 60) + number, folder), number)
    assert len(record.retired) == rules.MOST_RETIRED
    record = rules.damaged(record, dict.fromkeys(range(300), text))
    retired = tuple(replace(snapshot, problem=text) for snapshot in record.retired)
    record = replace(record, retired=retired)
    assert decode_replica(encode_replica(record)) == record


def test_only_parts_without_a_record_and_without_a_head_are_strays():
    ids = live, lost, deleted = ("1" * 32, "2" * 32, "3" * 32)
    parts = {one: names.own_prefix(one) + names.part_name(1, TOKEN, 0) for one in ids}
    stored = [*parts.values(), names.head_name(lost, 1, TOKEN), f"{names.OBJECT_PREFIX}other"]
    assert garbage.strays(stored, [live]) == [parts[deleted]]
