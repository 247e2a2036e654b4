"""Runs the scenarios on one shared cluster, without judging their pauses."""

import shlex

import pytest
from tests.faults.kit import play
from tests.tiers import size

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000), pytest.mark.alone]


@pytest.fixture(scope="module")
def cluster_file():
    from tests.faults.kubernetes.own import cluster

    if reason := cluster.why_not():
        pytest.skip(reason)
    with cluster.started() as file:
        yield file


@pytest.fixture
def counts_of(cluster_file, tmp_path, monkeypatch):
    # The scenarios must ignore the settings that lead to a user's own cluster.
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "missing"))
    monkeypatch.setenv("HELM_KUBECONTEXT", "missing")
    return lambda line: play(f"{line} --cluster {shlex.quote(str(cluster_file))}", tmp_path).counts


def test_following_the_guide_loses_nothing(counts_of):
    counts = counts_of("kubernetes")
    assert counts["turn on TLS"] == counts["roll back"] == 1


def test_default_clients_get_through_rolling_restarts(counts_of):
    restarts = size(1, full=5)
    assert counts_of(f"kubernetes-restarts --restarts {restarts}")["restart"] == restarts


def test_a_bad_rollout_stops_at_its_first_pod(counts_of):
    assert counts_of("kubernetes-rollouts")["roll back"] == 4


def test_the_autoscaler_adds_a_member_only_when_it_is_needed(counts_of):
    counts = counts_of("kubernetes-autoscaler")
    assert counts["grow because producers are slowed"] == counts["grow because of CPU use"] == 1


def test_the_chart_fits_into_a_companys_cluster(counts_of):
    assert counts_of("kubernetes-company")["second release"] == 1
