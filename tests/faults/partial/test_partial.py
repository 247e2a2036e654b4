"""Runs the cases of this folder without judging their pauses: one in CI, and all before a release."""

from __future__ import annotations

import asyncio

import pytest
from tests.faults.partial.cases import CASES
from tests.faults.partial.runner import run_cases
from tests.seeds import in_ci

from woodpecker.testing.servers.network import why_not

pytestmark = pytest.mark.timeout(3000)


@pytest.fixture(scope="module")
def outcomes(request, minio, tmp_path_factory):
    """The failures and the timeline of every selected case. ``release.py`` gives them to one worker."""
    if reason := why_not():
        pytest.skip(reason)
    selected = [item for item in request.session.items if item.path == request.path]
    cases = [item.callspec.params["case"] for item in selected]
    directory = tmp_path_factory.mktemp("partial")
    return {
        result.name: (result.failures, (directory / result.name / "timeline.log").read_text())
        for result in asyncio.run(run_cases(cases, minio, directory))
    }


@pytest.mark.parametrize("case", in_ci(["short"], CASES))
def test_only_a_broken_member_steps_aside_and_nothing_is_lost(case, outcomes):
    failures, timeline = outcomes[case]
    assert not failures, timeline
