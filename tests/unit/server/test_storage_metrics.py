"""The metrics on which the alerts for corruption and for a filling disk rest."""

import shutil

import pytest
from tests.unit.streaming.node.test_archive_reading import copied, natively, shared_log

import woodpecker as wp
from woodpecker.observability.names import Event
from woodpecker.server.disk_metrics import DiskCollector
from woodpecker.server.tally import Tally
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.testing.virtual import on_virtual_time


def samples(collector, name):
    found = (sample for family in collector.collect() for sample in family.samples)
    return {"".join(one.labels.values()): one.value for one in found if one.name == name}


def corruptions(tally):
    return samples(tally, "woodpecker_events_total")["corrupt"]


def test_counters_that_alerts_watch_begin_at_zero():
    tally = Tally("test", 0)
    assert corruptions(tally) == 0
    assert samples(tally, "woodpecker_background_errors_total")["archive"] == 0
    assert samples(tally, "woodpecker_kafka_txn_ended_total")["timed_out"] == 0


def test_the_same_corruption_is_counted_each_time_and_logged_once(caplog):
    tally = Tally("test", 0)
    for where in ("a", "a", "b"):
        tally.event(Event.CORRUPT, log="log", where=where)
    assert (corruptions(tally), len(caplog.records)) == (3, 2)


def test_a_reader_of_a_damaged_log_reports_corruption(tmp_path):
    tally = Tally("test", 0)
    with wp.blocking.connect(tmp_path, observer=tally, background=False) as store:
        log = store.create_log("log", compression="none")
        with log.open_writer() as writer:
            writer.append(b"the first entry")
            writer.append(b"the second entry")
        for path in filter(lambda path: path.is_file(), tmp_path.rglob("*")):
            if b"the first entry" in (data := path.read_bytes()):
                path.write_bytes(data.replace(b"the first entry", b"the wrong entry"))
        with pytest.raises(wp.Corrupt):
            list(log.read())
    assert corruptions(tally) == 1


@on_virtual_time
async def test_a_consumer_of_a_lost_slice_reports_corruption():
    async with shared_log() as (cluster, member, producing, _):
        member.leader.counts._observer = tally = Tally("test", 0)
        await producing.put(b"a")
        await copied(member)
        await member.leader.settled()
        (lost,) = await cluster.log.objects.list("archive/")
        await cluster.log.objects.delete(lost.name)
        assert (await natively(cluster, member)).kind is ErrorCode.CORRUPT
        assert corruptions(tally) == 1


def test_only_directories_that_exist_are_measured(tmp_path):
    places = {
        "path": str(tmp_path),
        "url": f"{tmp_path.as_uri()}?fsync=false",
        "bucket": "s3://bucket/prefix",
        "etcd": "etcd://127.0.0.1:1/x",
        "address": "127.0.0.1:1",
        "missing": str(tmp_path / "missing"),
        "unset": None,
    }
    for name in ("woodpecker_disk_used_bytes", "woodpecker_disk_free_bytes"):
        found = samples(DiskCollector(places), name)
        assert set(found) == {"path", "url"}
        assert 0 < found["path"] < shutil.disk_usage(tmp_path).total
