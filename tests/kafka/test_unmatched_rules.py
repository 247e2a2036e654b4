"""Commands learn from the running members which rules match nobody."""

import asyncio
import json

import pytest
from tests.kafka.conftest import up_for_kafka
from tests.unit.cli.kit import Cli
from tests.unit.streaming.oauth_kit import PODS, Issuer


def deny_and_remove(cli):
    rule = "Group:interns", "all", "topic", "cards", "--deny"
    assert "nobody" not in cli("user", "grant", "Group:@people/staff", "read", "*").stderr
    assert "Group:@people/interns" in cli("acl", "add", *rule).stderr
    (need,) = [one for one in cli.json("status")["needs"] if "match nobody" in one["text"]]
    assert (need["level"], "Group:interns" in need["text"]) == ("problem", True)
    cli.ok("acl", "remove", *rule)
    assert b"match nobody" not in cli.ok("status")


@pytest.mark.slow
async def test_a_denial_without_its_issuers_prefix_is_reported(tmp_path):
    keys = tmp_path / "keys.json"
    keys.write_text(json.dumps({"keys": await Issuer().fetch()}))
    people = {"issuer": PODS.name, "audience": "a", "groups_claim": "g", "jwks_url": keys.as_uri()}
    server = up_for_kafka(tmp_path)
    server.argv += ["--oauth-issuers", json.dumps({"people": people})]
    try:
        await server.start()
        await asyncio.to_thread(deny_and_remove, Cli(str(tmp_path / "store")))
    finally:
        server.cleanup()
