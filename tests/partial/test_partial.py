"""Runs the cases of this folder without judging their pauses: one in CI, and all before a release."""

from __future__ import annotations

import pytest
from tests.partial.cases import GROUPS
from tests.partial.runner import run_cases
from tests.seeds import in_ci

from woodpecker.testing.servers.network import why_not

pytestmark = pytest.mark.timeout(1800)


@pytest.mark.parametrize("group", in_ci(["short"], ["short", *GROUPS]))
async def test_only_a_broken_member_steps_aside_and_nothing_is_lost(group, minio, tmp_path):
    if reason := why_not():
        pytest.skip(reason)
    results = await run_cases(GROUPS.get(group, [group]), minio, tmp_path)
    failed = {result.name: result.failures for result in results if result.failures}
    assert not failed, "\n".join((tmp_path / name / "timeline.log").read_text() for name in failed)
