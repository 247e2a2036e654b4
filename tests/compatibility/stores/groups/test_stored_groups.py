"""Stored groups and keys of issuers keep their meaning. An archive is named by its commit."""

import subprocess
from pathlib import Path

import pytest
from tests.unit.streaming.oauth_kit import PODS, Issuer

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.metadata.issuers import IssuerRecords
from woodpecker.streaming.metadata.store import StreamRecords


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.tar.xz")), ids=lambda path: path.name)
def unpacked(request, tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", request.param], check=True)
    return tmp_path


async def test_the_stored_keys_admit_a_token_of_their_time_to_its_groups(unpacked, monkeypatch):
    issuer = Issuer(settings=PODS)
    issuer.is_down = True
    async with wp.connect(unpacked / "store") as client:
        env, rules = client.environment, await access_of(client).load()
        records = IssuerRecords(StreamRecords(env.catalog.store, env.runtime), env.runtime)
        kept = await records.load(PODS.name, "")
        monkeypatch.setattr(SystemRuntime, "now_us", lambda _: kept.fetched_us + 10**6)
        async with issuer.authorizer(rules, records=records) as authorizer:
            caller = await authorizer.oauth((unpacked / "token").read_text())
    assert authorizer.refusal(Action.READ, "orders.new", caller) is None
    assert authorizer.refusal(Action.WRITE, "bills", caller) is None
    assert authorizer.refusal(Action.READ, "orders.cards", caller)
