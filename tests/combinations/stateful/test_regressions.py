"""Lists of steps on which the service once disagreed with the reference."""

import pytest
from tests.combinations.stateful.search import run
from tests.combinations.stateful.step import parse
from tests.tiers import first_in_ci

CASES = {
    "ephemeral messages are not counted, listed or trimmed": (
        "Setup(); Send(); Send(how='ephemeral'); Send(); Read(reader='count'); "
        "Read(reader='console_messages'); TrimAll(before=4)"
    ),
    "partitions are added under a queue that is ordered by key only while it is idle": (
        "Setup(); Take(name='ordered-queue'); AddPartition(by_kafka=True); SendByKey(); "
        "AddPartition(); SendByKey(); Take(name='ordered-queue')"
    ),
    "a trim removes a returned job from the backlog": (
        "Setup(); Send(); Take(name='queue', leave_first=True); Send(count=6); Trim(); "
        "Read(reader='queues')"
    ),
    "an expired aborted batch does not take the held messages before it along": (
        "Setup(eager_archive=True, archive_delay_s=22, retention_age_s=20); Take(); Send(); "
        "Wait(seconds=30); KafkaTransaction(then='abort'); Wait(seconds=30); Take()"
    ),
    "times are exact in a channel that was restored alone": (
        "Setup(); BringBack(); SendByKey(); Wait(); Wait(); Send(); Take(start=3)"
    ),
    "a group that only a copier has used is still a copy after a restore": (
        "Setup(); Revert(); CopyOffset(); Restore(); CopyOffset()"
    ),
    "a reader at a tick is refused at a gap after the parent of its log was trimmed": (
        "Setup(eager_archive=True, mode='quorum'); Send(how='delete', keys='ab'); DeleteRecords(); "
        "Split(); Read(reader='gaps')"
    ),
    "a tombstone that is compacted just before it expires leaves no gap": (
        "Setup(eager_archive=True, retention_age_s=20); SetCompaction(); Chain(); Take(); "
        "Send(how='delete'); Wait(seconds=30); Read(reader='gaps')"
    ),
    "a copier still updates a group's offset after a restore": (
        "Setup(); Mirror(); Copy(); CopyOffset(lag=1); Restore(); CopyOffset()"
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_the_service_agrees_with_the_reference(name):
    if failure := run(parse(CASES[name])):
        pytest.fail(str(failure), pytrace=False)


@pytest.mark.deep
@pytest.mark.parametrize(
    "option", first_in_ci(1, ["retention_age_s", "retention_bytes", "compact"])
)
def test_an_interrupted_change_removes_nothing_unless_it_is_reported(option):
    for after_ms in range(4, 28, 3):
        steps = (
            "Setup(logs=2, partitions=2, eager_archive=True); Send(count=6); Send(count=6); "
            f"Wait(seconds=30); CrashDuringAlter({option=}, {after_ms=}); Wait(); Read()"
        )
        if failure := run(parse(steps)):
            pytest.fail(str(failure), pytrace=False)


@pytest.mark.deep
def test_delete_records_follows_the_policy_through_a_split_and_a_restore():
    changes = "SetCompaction()", "AddPartition()", "Split()", "Restore()", "SetSize()"
    steps = (f"{one}; Send(partition=-1); DeleteRecords(partition=-1)" for one in changes)
    assert run(parse(f"Setup(); {'; '.join(steps)}; Read()")) is None
