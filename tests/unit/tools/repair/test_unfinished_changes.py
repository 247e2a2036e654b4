"""A repair does not stop a running service for a change that is under way [C604]."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from tests.unit.tools.repair.test_layout import log, split

from woodpecker.errors import NotFound
from woodpecker.streaming.core.records import CheckpointsRecord, Life, VchannelRecord
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.testing.virtual import VirtualRuntime, run
from woodpecker.tools.repair import service_evidence
from woodpecker.tools.repair.service_survey import Survey

A = VchannelRecord(name="a", vcid=1, pchannel="p0", state=Life.ACTIVE, policy_version=3)
PART = replace(A, name="a:1", vcid=2, topic="a")
CREATING, DELETING, DELETED = (
    replace(A, state=one) for one in (Life.CREATING, Life.DELETING, Life.DELETED)
)
UNSETTLED = replace(A, is_policy_unsettled=True)
ONE_SPLIT = LayoutRecord(splits=(split("p0", "p5000"),))


@pytest.fixture
def examine(monkeypatch):
    """Examine a service whose surveys have these results, one after the other."""

    def work(*surveys):
        monkeypatch.setattr(service_evidence, "survey_service", AsyncMock(side_effect=surveys))
        return run(service_evidence.examine_service(SimpleNamespace(runtime=VirtualRuntime())))

    return work


def survey(before=(), wanted=(), **fields):
    before, wanted = ({one.name: one for one in records} for records in (before, wanted))
    return Survey(manifests={}, before=before, channels=wanted, **fields)


@pytest.mark.parametrize(
    ("stored", "wanted", "is_old"),
    [
        ([], A, True),
        ([DELETING], replace(A, vcid=5), True),
        ([DELETING], DELETED, False),
        ([DELETING, PART], replace(PART, state=Life.DELETED), False),
        ([A, replace(PART, state=Life.DELETING)], replace(PART, state=Life.DELETED), False),
        ([A], DELETED, True),
        ([UNSETTLED], DELETED, True),
        ([replace(UNSETTLED, state=Life.DELETED)], A, True),
        ([CREATING], replace(A, policy_version=4), False),
        ([UNSETTLED], replace(A, policy_version=4), False),
        ([UNSETTLED], replace(A, policy_version=5), True),
        ([A], replace(A, policy_version=4), True),
        ([A], replace(A, partitions=2), False),
        ([A], replace(A, partitions=2, retention_age_s=9), True),
        ([replace(A, partitions=2)], A, True),
    ],
)
def test_a_record_is_old_unless_it_announces_what_its_log_shows(examine, stored, wanted, is_old):
    found = survey(stored, [wanted])
    assert examine(found, found) == (found, is_old)


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_growth_is_over_once_a_new_partition_has_messages(examine, is_empty):
    summary = log("p0", vcids=[1])["p0"]
    (first,) = summary.partitions
    parts = first, replace(first, name="a:2", is_empty=is_empty)
    found = survey([A], [replace(A, partitions=3)], logs={"p0": replace(summary, partitions=parts)})
    assert examine(found, found) == (found, not is_empty)


@pytest.mark.parametrize(
    ("fields", "is_old"),
    [
        ({"new_pchannels": ["p1"], "logs": log("p1")}, True),
        ({"new_pchannels": ["p1"], "logs": log("p1", is_used=False)}, False),
        ({"layout": ONE_SPLIT}, True),
        ({"layout": ONE_SPLIT, "old_layout": ONE_SPLIT}, False),
        ({"checkpoints": {"p0": CheckpointsRecord()}}, True),
    ],
)
def test_a_difference_counts_only_if_a_second_survey_finds_it_too(examine, fields, is_old):
    found, other = survey(**fields), survey([], [A])
    assert examine(found, found)[1] is is_old
    assert not examine(found, other)[1]


def test_only_lasting_problems_are_reported_and_a_deleted_checkpoint_is_none(examine):
    first, second = survey(problems=["passing", "lasting"]), survey(problems=["lasting", "new"])
    found, is_old = examine(NotFound("a checkpoint"), first, second)
    assert (found.problems, is_old) == (["lasting"], False)
