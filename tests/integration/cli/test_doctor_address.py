"""With a service's address, ``doctor`` tests that service, and no command mistakes it for another."""

import asyncio
import json

from tests.integration.streaming_kit import up
from tests.unit.cli.kit import Cli

from woodpecker.base.host.ports import free_port


async def test_doctor_tests_the_address(tmp_path, monkeypatch):
    async def doctor(address, store=None):
        monkeypatch.setenv("WOODPECKER_STREAMING_ADDRESS", address)
        done = await asyncio.to_thread(Cli(store), "--output", "json", "doctor")
        found = json.loads(done.stdout)
        return done.exit_code, found["store"], {one["name"]: one["ok"] for one in found["checks"]}

    service, dead = up(tmp_path), f"127.0.0.1:{free_port()}"
    try:
        store = (await service.start())["store"]
        checks = {service.address: True, "streaming.address": True}
        assert await doctor(service.address) == (0, None, checks)
        monkeypatch.setattr("woodpecker.cli.cluster.examine.ADDRESS_TIMEOUT_S", 0.3)
        assert await doctor(dead) == (16, None, {dead: None, "streaming.address": False})
        code, named, checks = await doctor(dead, store)
        assert (code, named, checks["store"]) == (16, store, True)
    finally:
        service.cleanup()


async def test_a_command_for_one_store_leaves_the_service_at_the_address_alone(
    tmp_path, monkeypatch
):
    service, staging = up(tmp_path), Cli(str(tmp_path / "staging"))
    try:
        production = Cli((await service.start())["store"])
        monkeypatch.setenv("WOODPECKER_STREAMING_ADDRESS", service.address)
        await asyncio.to_thread(production.ok, "channel", "create", "orders")
        await asyncio.to_thread(staging.ok, "log", "create", "any")
        said = await asyncio.to_thread(staging.fails, 3, "channel", "delete", "orders", "--yes")
        assert "WOODPECKER_STREAMING_ADDRESS" in said
        assert b"orders" in await asyncio.to_thread(production.ok, "channel", "list")
    finally:
        service.cleanup()
