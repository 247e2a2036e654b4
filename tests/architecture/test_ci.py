"""CI keeps the tests that promises about data depend on, but for those that are named here."""

from __future__ import annotations

import subprocess
import sys

import pytest
from tests.processes import clean_env
from tests.seeds import ROOT

pytestmark = pytest.mark.integration

GUARDS = [
    "tests/models",
    "tests/combinations/growth",
    "tests/integration/releases",
    "tests/kafka/test_same_answers.py",
    "tests/faults",
    "tests/compatibility/stores",
]
# These check the tests themselves or the examples of a manual, or repeat a model with more states.
RELEASE_ONLY = {
    "test_a_lost_entry_is_found",
    "test_a_node_that_takes_blocks_behind_its_fence_is_found",
    "test_a_planted_bug_is_found",
    "test_a_release_that_expects_every_member_back_fails",
    "test_a_release_whose_broken_member_keeps_its_log_fails",
    "test_a_writer_that_goes_on_after_the_fence_is_found",
    "test_the_examples_of_an_earlier_manual",
    "test_the_rules_hold_in_large_worlds",
}
# These are among the longest. CI meets their faults in a cheaper test, or in the simulator.
TOO_COSTLY = {
    "test_a_cluster_grows_changes_its_mode_and_loses_members",
    "test_a_cluster_on_nfs_loses_nothing_and_its_backup_is_whole",
    "test_a_member_and_a_worker_are_killed",
    "test_clean_exits_on_nodes",
    "test_everything_crashes_under_a_heavy_load",
    "test_everything_is_lost_once",
    "test_fight_on_nodes",
    "test_javas_client_of_version_3",
    "test_kafkajs_reads_a_compacted_topic",
    "test_kills_after_every_step_of_a_join_lose_nothing",
    "test_kills_during_archiving_and_compaction",
    "test_kills_with_workers_in_python_and_java",
    "test_load_spreads_and_nothing_is_lost_while_members_come_and_go",
    "test_no_append_fails_when_nodes_are_lost",
    "test_outages_of_the_object_store",
    "test_partitions",
    "test_sleeping_writers_on_nodes",
    "test_two_tenants_do_not_meet",
}


def collected(*tiers):
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-o", "addopts=", *GUARDS]
    argv += [f"--tier={tier}" for tier in tiers]
    output = subprocess.check_output(argv, cwd=ROOT, env=clean_env(), text=True)
    return [line for line in output.splitlines() if "::" in line]


def functions(tests):
    return {test.partition("[")[0] for test in tests}


def test_only_further_cases_of_the_guards_wait_for_a_release():
    in_ci = collected("fast", "integration", "deep", "kill")
    missing = functions(collected("slow")) - functions(in_ci)
    # Each test of NFS boots a guest, so CI has only one.
    assert any(test.startswith("tests/faults/nfs/") for test in in_ci)
    # Kubernetes takes minutes to build, and its faults are those of the other scenarios.
    assert not any(test.startswith("tests/faults/kubernetes/") for test in in_ci)
    apart = ("tests/faults/nfs/", "tests/faults/kubernetes/")
    missing = {name for name in missing if not name.startswith(apart)}
    assert {name.rpartition("::")[2] for name in missing} == RELEASE_ONLY | TOO_COSTLY
    for subject in ("log", "server", "quorum"):
        assert any(f"test_cuts_lose_nothing[{subject}-ext4-" in test for test in in_ci), subject
