"""``status`` tries to get in without credentials only where that could succeed."""

from dataclasses import replace

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.base.security.credentials import Access
from woodpecker.server.findings import open_ports
from woodpecker.server.findings.survey import survey


async def test_a_cluster_that_demands_a_login_is_not_probed(monkeypatch):
    probed = []

    async def probe(_, addresses):
        probed.extend(addresses)
        return ""

    monkeypatch.setattr(open_ports, "_open_at", probe)
    members = {"member-1": "127.0.0.1:7300"}
    async with wp.connect("memory://") as client:
        await survey(client, Access(), (), members)
        assert probed.pop() == "127.0.0.1:7300"
        await access_of(client).change(lambda rules: replace(rules, demands_secret=True))
        await survey(client, Access(), (), members)
        assert not probed
