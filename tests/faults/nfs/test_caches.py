"""A machine sees what another has changed, whatever its NFS client remembers."""

import threading
import time
from contextlib import suppress

import pytest
from tests.faults.nfs.network import LONG_CACHES, Share, entries, wait_until

import woodpecker as wp

pytestmark = pytest.mark.slow


def two_machines(*options, version="4.1"):
    share = Share()
    return [share.machine(*options, version=version) for _ in range(2)]


def test_a_trim_is_held_by_a_cursor_that_another_machine_has_just_created():
    producer, consumer = two_machines()
    log = producer.connect().create_log("jobs")
    log.open_writer().append_many([b"job"] * 100)
    theirs = consumer.connect().open_log("jobs")
    # This trim finds that the log has no cursors, and the NFS client remembers that.
    log.trim(before=10)
    theirs.cursor("mailer").commit(20)

    assert log.trim(before=100).trim_point == 20
    assert list(consumer.call(entries, theirs)) == list(range(20, 100))


def test_a_backup_has_the_entries_of_a_segment_that_the_machine_saw_empty():
    producer, other = two_machines()
    log = producer.connect(background=False).create_log("orders", segment_max_blocks=30)
    writer = log.open_writer()
    for _ in range(30):
        writer.append(b"old")
    wait_until(lambda: producer.call(count_segments, log) == 2, "the writer has rolled")
    assert len(other.call(entries, other.connect(read_only=True).open_log("orders"))) == 30
    for _ in range(20):
        writer.append(b"new")

    other.succeed("backup", "backup")
    other.succeed("restore", "backup", store="./restored")
    found = other.call(entries, other.connect(store="./restored").open_log("orders"))
    assert list(found.values()) == [b"old"] * 30 + [b"new"] * 20


def count_segments(log):
    return len(log.describe().segments)


def test_a_follower_does_not_wait_for_the_cache_to_expire():
    producer, consumer = two_machines(LONG_CACHES)
    writer = producer.connect().create_log("orders").open_writer()
    reader = consumer.connect(read_only=True).open_log("orders").read(follow=True)
    following = consumer.call(iter, reader)
    for _ in range(5):
        entry = consumer.begin(next, following)
        # The follower needs time to look for the entry in vain.
        time.sleep(1)
        seq = writer.append(b"entry")
        wait_until(entry.done, f"the follower sees entry {seq}", limit_s=30)
        assert entry.result().seq == seq


def stand_by(log):
    return log.open_writer(standby=True)


def test_a_standby_leaves_a_healthy_writer_alone():
    active, spare = two_machines(LONG_CACHES)
    writer = active.connect().create_log("orders").open_writer()
    writer.append(b"entry")
    log = spare.connect().open_log("orders")
    time.sleep(6)
    standby = spare.begin(stand_by, log)
    for _ in range(40):
        writer.append(b"entry")
        time.sleep(0.5)
    assert not standby.done()
    writer.close()
    assert standby.result().append(b"entry") == 41


def repeat(call, stop):
    while not stop.is_set():
        # A trim may overtake the call.
        with suppress(wp.OutOfRange):
            call()


@pytest.mark.parametrize("version", ["3", "4.1"])
def test_each_change_of_a_record_is_seen_at_once(version):
    options = ["lookupcache=positive"] if version == "3" else []
    producer, other = two_machines(*options, version=version)
    log = producer.connect(background=False).create_log("orders")
    writer = log.open_writer()
    writer.append_many([b"entry"] * 600)
    writer.close()
    client = other.connect(background=False)
    stop = other.call(threading.Event)
    reading = other.begin(repeat, client.open_log("orders").describe, stop)
    for point in range(1, 301):
        log.trim(before=point)
        assert client.open_log("orders").earliest() == point
    stop.set()
    reading.result()


def test_nfs_3_refuses_changes_unless_it_is_mounted_as_the_error_says():
    share = Share()
    safe, unsafe = share.machine("lookupcache=positive", version="3"), share.machine(version="3")
    safe.succeed("log", "create", "orders")
    safe.succeed("append", "orders", stdin="one\ntwo\n")
    for command in ("append orders", "log trim orders --before 1 --yes", "log delete orders --yes"):
        code, output = unsafe.command(*command.split(), stdin="three\n")
        assert code != 0 and "lookupcache=positive" in output
    assert safe.succeed("read", "orders").split() == ["one", "two"]


def test_a_log_is_verified_while_another_machine_seals_and_trims_it():
    producer, other = two_machines("lookupcache=positive")
    log = producer.connect().create_log("orders", segment_max_blocks=5)
    writer = log.open_writer()
    stop = other.call(threading.Event)
    theirs = other.connect(background=False).open_log("orders")
    checks = [other.begin(repeat, theirs.verify, stop) for _ in range(2)]
    for _ in range(40):
        seqs = [writer.append(bytes(20_000)) for _ in range(10)]
        log.trim(before=seqs[0])
    stop.set()
    for check in checks:
        check.result()
