"""``status`` and the console show what a service on a real bucket costs."""

import asyncio
import json
import re
from functools import partial

import pytest
from tests.integration.cluster_kit import quick_command
from tests.integration.streaming_kit import Sender, Serving
from tests.processes import clean_env

from woodpecker.bench.servers import started
from woodpecker.streaming import connect

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any"}


@pytest.mark.slow
async def test_the_cost_of_all_workers_is_shown_beside_the_limit(tmp_path, monkeypatch):
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("tests.processes.clean_env", partial(clean_env, **CREDENTIALS))
    async with started("localbucket") as place:
        store = ("--store", place.storage, "--metadata", (tmp_path / "metadata").as_uri())
        flags = ("--port", "0", "--kafka", "off", "--workers", "2", "--max-cost-per-month", "100")
        service = Serving(tmp_path, "up", *store, "up", *flags)

        async def status(*flags):
            return (await asyncio.to_thread(quick_command, *store, *flags, "status")).decode()

        try:
            address = (await service.start())["address"]
            async with connect([address]) as client:
                for name in "ab":
                    await client.create_channel(name)
            senders = [Sender([address], name, name) for name in "ab"]
            await asyncio.gather(*(sender.until(20) for sender in senders))
            found = json.loads(await status("--output", "json"))
            overview = json.loads(await service.page("/api/v1/overview"))
            for shown in (found, overview):
                assert shown["cost_per_month"] > 0
                assert shown["max_cost_per_month"] == 100
            assert re.search(r"requests cost \$[\d,]+ a month \(limit: \$100\)", await status())
            await asyncio.gather(*(sender.stop() for sender in senders))
        finally:
            service.cleanup()
