"""Every reader of a channel agrees with a plain reference, whatever is done to the channel."""

import asyncio
from collections import Counter
from unittest.mock import Mock

import pytest
from tests.combinations.stateful.reading import READERS
from tests.combinations.stateful.search import draw, run, shrink
from tests.combinations.stateful.step import parse
from tests.seeds import seeds
from tests.spares_kit import PATHS, count_paths
from tests.tiers import first_in_ci, in_ci

from woodpecker.streaming import Channel
from woodpecker.streaming.client.read.deliveries import BatchConsumption
from woodpecker.streaming.core.archive import slowing
from woodpecker.streaming.node import quotas
from woodpecker.streaming.node.archive.archiver import Archiver
from woodpecker.streaming.node.archive.joining import Join


@pytest.mark.parametrize("seed", seeds(2, fast=1, slow=13))
def test_the_service_agrees_with_the_reference(seed):
    if failure := run(draw(seed)):
        pytest.fail(str(shrink(failure)), pytrace=False)


@pytest.mark.parametrize(
    ("policy", "cause"),
    [
        ("SetAge(seconds=20)", "retention"),
        ("SetSize()", "retention"),
        ("SetCompaction()", "compaction"),
    ],
)
def test_each_policy_removes_messages_within_a_run(policy, cause):
    """The reference allows them to be late, so the search could pass without meeting them."""
    steps = f"Setup(eager_archive=True); {policy}; {'Send(count=6); ' * 3} Wait(seconds=30); Read()"
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage[f"removed by {cause}"]


@pytest.mark.deep
def test_a_joined_slice_is_trimmed_split_off_and_restored(monkeypatch):
    written, write = Counter(), Join.write

    async def counted(join, parts, sources, head=()):
        await write(join, parts, sources, head)
        written["purges" if head else "joins"] += len(parts) > 1

    monkeypatch.setattr(Join, "write", counted)
    steps = (
        f"Setup(members=2, partitions=2, eager_archive=True); {'Send(count=6); Produce(); ' * 4}"
        "Take(); Take(name='queue'); Wait(seconds=10); Read(); Split(); DeleteRecords(keep=4); "
        "Wait(seconds=10); Read(); BringBack(); Restore(); Take(); Poll(); Read()"
    )
    assert run(parse(steps)) is None
    assert set(+written) == {"joins", "purges"}


def test_a_mirror_keeps_its_messages_and_refuses_writers_until_it_is_promoted():
    steps = (
        "Setup(eager_archive=True, retention_age_s=20); Mirror(); Copy(shape='.. x.x. x .'); "
        "Produce(); KafkaTransaction(); Transaction(); CopyOffset(lag=4); Wait(seconds=30); "
        "TrimAll(); DeleteRecords(); "
        "Restore(); Send(); Poll(); CopyOffset(); Promote(); Copy(); KafkaTransaction(); Read()"
    )
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["removed by retention"] == 3


def test_a_promotion_can_be_reverted_until_something_is_written():
    steps = (
        "Setup(eager_archive=True, retention_age_s=20); Mirror(partitions=2); Copy(); Promote(); "
        "AddPartition(); Restore(); Revert(crash_after_ms=4); Send(); Copy(partition=-1); "
        "Wait(seconds=30); Read(); Promote(); KafkaTransaction(); Revert(); Send(); Read()"
    )
    assert run(parse(steps)) is None


@pytest.mark.deep
@pytest.mark.parametrize("old_client", first_in_ci(1, [False, True]))
def test_a_partition_keeps_its_state_through_two_splits_and_a_restore(old_client):
    steps = (
        f"Setup(members=2, partitions=2, eager_archive=True, {old_client=}); Send(count=6); Take(); "
        "Take(name='queue'); Wait(); Produce(); Split(moves='all but one', during='transaction'); "
        "Send(); Split(during='send'); Read(old_handle=True); Restore(); Take(); "
        "Take(name='queue'); Poll(); Read()"
    )
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["splits decided"] == 2


@pytest.mark.deep
@pytest.mark.parametrize("mode", first_in_ci(1, ["quorum", "object"]))
def test_a_channel_keeps_its_mode_through_a_split_a_crash_and_a_restore(mode):
    steps = (
        f"Setup(members=2, {mode=}); Send(count=6); Take(); KafkaTransaction(); Split(); "
        "AddPartition(); Restart(); Send(); Restore(); Send(); Take(); Poll(); Read()"
    )
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["splits decided"] == 1


@pytest.mark.deep
@pytest.mark.parametrize(
    "steps",
    [
        (
            "Setup(members=2, partitions=2, eager_archive=True); Send(count=6); Take(); "
            "Take(name='queue'); Wait(); KafkaTransaction(); Split(); Send(); Poll(); BringBack(); "
            "Take(); Take(name='queue'); Poll(); Send(); Split(); BackUp(); BringBack(); Restore()"
        ),
        "Setup(members=2, mode='quorum'); Send(); BringBack(crash_after_ms=60); AddPartition(); Send()",
        "Setup(); Mirror(); Copy(); CopyOffset(); BringBack(); Copy(); CopyOffset(); Promote(); Send()",
    ],
    ids=["split", "mode", "mirror"],
)
def test_a_channel_keeps_its_state_when_it_is_restored_alone(steps):
    assert run(parse(f"{steps}; Read()")) is None


@pytest.mark.deep
@pytest.mark.parametrize("split", in_ci(["during"], ["before", "during"]))
def test_a_backup_under_load_is_one_moment(split):
    changes = "send see broadcast finish commit alter"
    steps = f"Setup(members=2, logs=2); BusyBackUp({changes=}, slow_ms=40, {split=}); Read()"
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["backups in the middle of a relay"] == 1


@pytest.mark.deep
@pytest.mark.parametrize(
    ("steps", "gaps"),
    [
        ("Send(); TrimAll(); Send(); Sink(sinks=2)", 1),
        ("AddPartition(); Send(partition=-1); TrimAll(); Sink()", 1),
        ("AddPartition(); Send(partition=-1); DeleteRecords(partition=-1); Sink()", 0),
        ("BackUp(); Send(); Sink(); Restore(); Send(count=6); Sink(cancel_after_ms=45)", 1),
        ("BackUp(); Send(); Sink(); Restore(); Send(count=6); Sink(roll_back=1)", 0),
        ("Send(); Sink(expire=True, sinks=2); Sink(expire=True)", 0),
        ("Send(); Sink(); Sink(roll_back=1, expire=True); Send(); Sink(expire=True)", 1),
        ("SetAge(seconds=20); Send(); Wait(seconds=30); Sink(); Wait(seconds=30); Sink()", 0),
        ("SetCompaction(); Send(count=6); Wait(seconds=30); Sink(loses_answers=True)", 0),
        (
            (
                "KeepSinking(sinks=2); KafkaTransaction(then='stay open'); Send(); Split(); "
                "KafkaTransaction(then='abort'); AddPartition(); Restart(); Send(partition=-1); "
                "Restore(); Sink()"
            ),
            0,
        ),
    ],
)
def test_a_sink_stops_only_at_a_gap(steps, gaps):
    coverage = Counter()
    start = "Setup(members=2, eager_archive=True); Send(); Sink()"
    assert run(parse(f"{start}; {steps}; Read(reader='lags')"), coverage) is None
    assert coverage["sinks out of range"] == gaps


@pytest.mark.deep
@pytest.mark.parametrize(
    ("steps", "gaps"),
    [
        ("Send(); TrimAll(); Send(); Restore()", 1),
        ("AddPartition(); Send(partition=-1); Broadcast(); Broadcast(); Split(); Restart()", 0),
        ("BackUp(); Send(); Replicate(trim=True); Restore(); Send(count=6)", 0),
        ("BackUp(); Send(); Replicate(trim=True); BringBack(); Send(count=6)", 0),
        ("SetAge(seconds=20); Send(); Wait(seconds=30); Replicate(); Wait(seconds=30)", 0),
        (
            (
                "KeepReplicating(); KafkaTransaction(then='stay open'); Broadcast(); Broadcast(); "
                "Split(); KafkaTransaction(then='abort'); AddPartition(); Restart(); "
                "Send(partition=-1); Replicate(trim=True); Transaction(); StopReplicating()"
            ),
            0,
        ),
    ],
    ids=["trim", "split", "restore", "restored alone", "retention", "running"],
)
def test_a_replica_stops_only_at_a_gap(steps, gaps):
    coverage = Counter()
    start = "Setup(members=2, partitions=2, eager_archive=True); Send(); Broadcast(); Broadcast()"
    steps = f"{start}; Replicate(trim=True); {steps}; Replicate(); Read(reader='lags')"
    assert run(parse(steps), coverage) is None
    assert coverage["replicas out of range"] == gaps
    assert coverage["barriers in replicas"]
    assert gaps or coverage["replicas from a snapshot"]


def test_a_replica_of_the_past_holds_nothing_after_a_restart():
    steps = "Setup(); Send(); Replicate(); LookBack(); Restart(); Send(); Replicate(trim=True)"
    assert run(parse(steps)) is None


@pytest.mark.deep
def test_moved_keys_are_compacted_through_a_split_and_a_restore():
    coverage = Counter()
    steps = (
        "Setup(members=2, partitions=1, eager_archive=True); SetCompaction(); "
        "SendByKey(keys='abcd'); AddPartition(); AddPartition(); "
        "Send(how='delete', partition=1, keys='a'); SendByKey(keys='bcd'); Split(); "
        "Wait(seconds=30); Read(); Restore(); Wait(seconds=30); Read(); Replicate()"
    )
    assert run(parse(steps), coverage) is None
    # All four keys have moved, but only the deleted one's value and tombstone may go.
    assert coverage["removed by compaction"] == 2


def test_a_state_in_files_is_resumed_and_rebuilt_through_a_growth_and_a_split():
    coverage = Counter()
    steps = (
        "Setup(members=2, partitions=2); Send(); Replicate(in_files=True, in_log=True); "
        "AddPartition(); Broadcast(); Send(partition=-1); Split(); Replicate(resumes=True); "
        "Send(); Replicate(resumes=True, in_files=True); Send(); LookBack(); Restore(); Replicate()"
    )
    assert run(parse(steps), coverage) is None
    assert (coverage["resumed replicas"], coverage["replicas of the past"]) == (2, 1)


@pytest.mark.deep
@pytest.mark.parametrize(
    "step", in_ci(["Sicken()", "ScaleIn()"], ["Sicken()", "Sicken(ailment='hangs')", "ScaleIn()"])
)
def test_logs_that_move_by_themselves_survive_changes(step):
    steps = (
        "Setup(members=2, logs=2, eager_archive=True); Send(count=6); Take(); Poll(); "
        f"KafkaTransaction(); {step}; AddPartition(); Send(partition=-1); DeleteRecords(); "
        f"Split(); Restore(); {step}; KafkaTransaction(); Take(); Poll(); Read(); Read(reader='lags')"
    )
    assert run(parse(steps)) is None


@pytest.mark.deep
def test_chained_transactions_reach_claims_early_markers_and_spares_after_a_failover(monkeypatch):
    steps = (
        "Setup(); Chain(claims=True); Chain(restart='while open'); Chain(restart='after the end'); "
        "Split(); Chain(); Chain(restart='while open', then='abort'); Restore(); Chain(); Read()"
    )
    counts = count_paths(monkeypatch)
    assert run(parse(steps)) is None
    assert set(+counts) == PATHS


@pytest.mark.deep
def test_a_coordinator_in_mode_quorum_has_no_spares():
    assert (
        run(parse("Setup(members=2, mode='object'); Chain(restart='while open'); Read()")) is None
    )


@pytest.mark.deep
@pytest.mark.parametrize(
    "steps",
    [
        (
            "Setup(members=2, eager_archive=True); Send(count=6); SaveMetadata(); Take(); "
            "Take(name='queue'); Poll(); AddPartition(); Split(); Send(partition=-1); Wait(); "
            "DeleteRecords(); KafkaTransaction(then='stay open'); PutBackMetadata(starts=True); "
            "KafkaTransaction(); Take(); Take(name='queue'); Poll(); Restore()"
        ),
        (
            "Setup(mode='quorum'); SaveMetadata(); SetCompaction(); Send(count=6); BringBack(); "
            "Send(); PutBackMetadata(); Send(); AddPartition(); Wait(seconds=30)"
        ),
        "Setup(); Mirror(); Copy(); SaveMetadata(); Copy(); Promote(); Send(); PutBackMetadata(); Send()",
    ],
    ids=["split", "restored alone", "mirror"],
)
def test_a_channel_keeps_its_state_through_old_metadata_and_a_repair(steps):
    coverage = Counter()
    assert run(parse(f"{steps}; Read()"), coverage) is None
    assert coverage["repairs"] == 1


@pytest.mark.deep
def test_a_slowed_channel_keeps_its_state_through_changes(monkeypatch):
    # A real debt would take minutes of load to build up, so every log simply has a low limit.
    monkeypatch.setattr(slowing, "step", lambda *_: slowing.Slowing(limit_bytes_s=500))
    monkeypatch.setattr(slowing, "QUIET_BYTES_S", 1)
    monkeypatch.setattr(quotas, "slowed", delayed := Mock(wraps=slowing.slowed))
    bursts = "Send(count=6); Wait(seconds=1); " * 2
    load = f"{bursts}Send(count=6); Produce(); KafkaTransaction(); Send()"
    changes = ("AddPartition()", "DeleteRecords()", "Split()", "ScaleIn()", "Restore()")
    steps = "".join(f"{load}; {change}; " for change in changes)
    start = "Setup(members=2, eager_archive=True)"
    assert run(parse(f"{start}; {steps}{load}; Take(); Poll(); Read()")) is None
    assert delayed.call_count > len(changes)


@pytest.mark.deep
@pytest.mark.parametrize("lack", ["budget_bytes=4_000", "is_full=True"])
def test_a_channel_keeps_its_state_with_hardly_any_memory_or_time(lack):
    steps = (
        f"Setup(members=2, eager_archive=True, {lack}); Send(count=6); Take(); Poll(); "
        "KafkaTransaction(); Transaction(); Wait(); AddPartition(); DeleteRecords(); Split(); "
        "Restore(); Send(); Take(); Take(name='queue'); Poll(); Read()"
    )
    assert run(parse(steps)) is None


def test_the_console_shows_a_lower_bound_of_a_lag_that_it_cannot_count_in_time(monkeypatch):
    """Batches come this slowly from a busy member that must read each from the log."""
    take = BatchConsumption.__anext__

    async def slowly(batches):
        await asyncio.sleep(0.3)
        return await take(batches)

    monkeypatch.setattr(BatchConsumption, "__anext__", slowly)
    steps = f"Setup(); Take(count=0); {'Send(); ' * 8} Read(reader='console_figures')"
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["a lag that the console shows as a lower bound"]


@pytest.mark.deep
def test_a_channel_keeps_its_state_while_a_short_disk_hurries_its_freeing(monkeypatch):
    hurry, hurried = Archiver.hurry, []
    monkeypatch.setattr(Archiver, "hurry", lambda archiver: hurried.append(hurry(archiver)))
    load = "Send(count=6); Produce(); KafkaTransaction(); Transaction(); Take(); Poll()"
    changes = ("AddPartition()", "DeleteRecords()", "Split()", "Restore()")
    steps = "".join(f"{load}; {change}; " for change in changes)
    start = "Setup(members=2, eager_archive=True, archive_delay_s=22, short_disk=True)"
    assert run(parse(f"{start}; {steps}Take(name='queue'); Read()")) is None
    assert hurried


@pytest.mark.deep
@pytest.mark.parametrize("credit_bytes", first_in_ci(1, [0, 8_000]))
def test_merged_calls_keep_their_places_through_changes(credit_bytes):
    steps = (
        f"Setup(members=2, eager_archive=True, {credit_bytes=}); Flood(during='crash'); "
        "Take(); Trim(keep=4); Read(); Flood(how='send_many', during='move'); Wait(); "
        "DeleteRecords(keep=4); Restore(); Trim(keep=2); Poll(); Read(); Read(reader='lags')"
    )
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["merged calls"]
    assert coverage["merged batches sent again"]
    assert coverage["wide credits"] or not credit_bytes


@pytest.mark.deep
def test_no_reader_sees_a_refused_write():
    reads = "; ".join(f"Read(reader={name!r})" for name in READERS)
    steps = (
        "Setup(members=2, partitions=2, eager_archive=True); SendIf(); SendIf(is_outdated=True); "
        "SendIf(partition=1); KafkaTransaction(then='stay open'); SendIf(); KafkaTransaction(); "
        f"Take(); Take(name='queue'); Poll(); {reads}; Split(); SendIf(); Wait(seconds=10); {reads}; "
        f"BringBack(); SendIf(is_outdated=True); SendIf(); Restore(); SendIf(); AddPartition(); "
        f"SendIf(partition=-1); Take(); Poll(); {reads}"
    )
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["outdated conditions"] and coverage["conflicts in a batch"]


@pytest.mark.deep
def test_uploads_that_were_not_read_back_last_through_changes():
    steps = (
        "Setup(members=2, eager_archive=True, checksums=True); Flood(during='crash'); Wait(); "
        "Read(); Trim(keep=4); Produce(); Wait(); Restart(); Read(); Restore(); Read(); Poll()"
    )
    coverage = Counter()
    assert run(parse(steps), coverage) is None
    assert coverage["checked uploads"]
    assert coverage["probe refused"]


def test_printed_steps_can_be_replayed():
    steps = draw(0)
    assert parse("; ".join(map(repr, steps))) == steps


@pytest.mark.deep
def test_a_planted_bug_is_shrunk_to_the_steps_that_show_it(monkeypatch):
    async def do_nothing(*_):
        pass

    monkeypatch.setattr(Channel, "reset_subscription", do_nothing)
    steps = parse("Setup(logs=2); Send(count=6); Wait(); Take(); Read(); Reset(); Take(); Poll()")
    failure = shrink(run(steps))
    assert failure.rule == "subscription misses messages"
    assert failure.steps == parse("Setup(); Send(); Take(); Reset(); Take()")
