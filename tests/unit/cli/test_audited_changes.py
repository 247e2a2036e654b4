"""Changes of the access rules are all recorded, and a mistyped issuer is pointed out."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import woodpecker as wp
from woodpecker.cli.cluster.audit import events, note
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@on_virtual_time
async def test_commands_that_run_at_once_are_all_recorded():
    changes = {f"change {number}" for number in range(8)}
    async with wp.connect("memory://", runtime=VirtualRuntime()) as client:
        await asyncio.gather(*(note(client, one) for one in changes))
        found = events(client, datetime(2000, 1, 1, tzinfo=UTC), follow=False)
        assert {one.what async for one in found} == changes


def test_the_first_rule_for_an_unknown_issuer_gets_a_warning(cli, monkeypatch):
    issuers = '{"pods": {"issuer": "https://pods.example", "audience": "woodpecker"}}'
    monkeypatch.setenv("WOODPECKER_STREAMING_OAUTH_ISSUERS", issuers)
    cli.ok("log", "create", "x")
    for group, is_warned in ("@pods/team", False), ("@pod/team", True), ("team", False):
        done = cli("acl", "add", f"Group:{group}", "all", "topic", "jobs", "--deny")
        assert (done.exit_code, "has no effect unless" in done.stderr) == (0, is_warned)
