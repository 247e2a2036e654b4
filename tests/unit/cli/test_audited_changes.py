"""Changes of the access rules are all recorded, and a rule that matches nobody is pointed out."""

import asyncio
from datetime import UTC, datetime

import woodpecker as wp
from woodpecker.cli.cluster.audit import events, note
from woodpecker.streaming.requests import SetPolicy
from woodpecker.streaming.requests.base import DECLARED
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@on_virtual_time
async def test_commands_that_run_at_once_are_all_recorded():
    changes = {f"change {number}" for number in range(8)}
    async with wp.connect("memory://", runtime=VirtualRuntime()) as client:
        await asyncio.gather(*(note(client, one) for one in changes))
        found = events(client, datetime(2000, 1, 1, tzinfo=UTC), follow=False)
        assert {one.what async for one in found} == changes


def test_the_trail_says_which_policy_was_set():
    text_of = DECLARED[SetPolicy].audit_text
    assert text_of(SetPolicy(balance=False)) == "set policy --no-balance --expected-nodes 0"
    assert text_of(SetPolicy(expected_nodes=2)) == "set policy --balance --expected-nodes 2"


def test_every_rule_that_matches_nobody_gets_a_warning(cli, monkeypatch):
    issuers = '{"pods": {"issuer": "https://pods.invalid", "audience": "a", "groups_claim": "g"}}'
    monkeypatch.setenv("WOODPECKER_STREAMING_OAUTH_ISSUERS", issuers)
    cli.ok("log", "create", "x")
    for command, is_warned in (
        ("acl add Group:@pods/team all topic jobs --deny", False),
        ("acl add Group:team all topic jobs --deny", True),
        ("acl add Group:@pod/team all topic jobs --deny", True),
        ("acl add @pods/eve all topic jobs --deny", False),
        ("acl add eve all topic jobs --deny", True),
        ("acl add * read topic news", False),
        ("user grant Group:team read news", True),
        ("user revoke Group:team read news", False),
        ("user add @pod/ann --no-key --read news", True),
        ("user add @pod/bob --read news", False),
    ):
        done = cli(*command.split())
        assert (done.exit_code, "match nobody" in done.stderr) == (0, is_warned), command
