"""``status`` tries to get in without credentials only where that could succeed."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.cli.cluster import open_ports
from woodpecker.rpc.credentials import Access


async def test_a_cluster_that_demands_a_login_is_not_probed(monkeypatch):
    probed = []

    async def probe(_, addresses):
        probed.extend(addresses)
        return ""

    monkeypatch.setattr(open_ports, "_open_at", probe)
    session = SimpleNamespace(access=Access())
    members = [{"node": "member-1", "address": "127.0.0.1:7300", "answers": True}]
    async with wp.connect("memory://") as client:
        await open_ports.open_ports(session, client, members)
        assert probed.pop() == "127.0.0.1:7300"
        await access_of(client).change(lambda rules: replace(rules, demands_secret=True))
        await open_ports.open_ports(session, client, members)
        assert not probed
