"""The secret, a user's key and the certificates change while programs run: no call fails."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from tests.integration.access.test_users import add, is_refused, until
from tests.integration.streaming_kit import run, up
from tests.kit.servers.certificates import make_certificates

import woodpecker as wp
from woodpecker.app.streaming import connect


@pytest.mark.slow
async def test_secret_keys_and_certificates_change_under_load(tmp_path: Path) -> None:
    first, later = (
        make_certificates(tmp_path / name, authority=name) for name in ("first", "later")
    )
    trusted, secret, store = tmp_path / "trusted.pem", tmp_path / "secret", tmp_path / "store"
    trusted.write_bytes(first.ca_file.read_bytes() + later.ca_file.read_bytes())
    secret.write_text("old")
    service = up(tmp_path)
    service.argv += ["--secret-file", str(secret)]
    service.argv += ["--tls-cert", str(first.server_certificate_file)]
    service.argv += ["--tls-key", str(first.server_key_file)]
    key = tmp_path / "key"
    try:
        await service.start()
        key.write_text(await asyncio.to_thread(add, store, "ann", "--write", "*", "--manage", "*"))
        program = {"key_file": key, "tls_ca": trusted}
        admin = {"secret_file": secret, "tls_ca": trusted}
        await until(lambda: is_let_in(service.address, program))
        async with connect(service.address, **admin) as client:
            await client.create_channel("orders")
        loads = [Calls(service.address, access) for access in (program, admin)]

        async def more() -> None:
            await asyncio.gather(*(load.more() for load in loads))

        await more()
        secret.rename(tmp_path / "secret.old")
        secret.write_text("new")
        await more()
        for name in ("server_certificate_file", "server_key_file"):
            getattr(later, name).replace(getattr(first, name))
        await more()
        key.write_text(await asyncio.to_thread(add, store, "ann"))  # the old one counts on
        await until(lambda: is_let_in(service.address, program))
        await more()
        (tmp_path / "secret.old").unlink()
        await asyncio.to_thread(run, store, "user", "remove", "ann", "--key", "1")
        await more()
        for load in loads:
            await load.stop()
        assert await is_refused(service.address, secret="old", tls_ca=str(trusted))
        only_new = {"secret": "new", "tls_ca": later.ca_file}
        assert await is_let_in(service.address, only_new)
    finally:
        service.cleanup()


async def is_let_in(address: str, access: dict[str, Any]) -> bool:
    async with connect(address, timeout_s=5, **access) as client:
        try:
            await client.list_channels()
        except wp.InvalidRequest:
            return False
        return True


class Calls:
    """A program that runs on, with one client for all its life, and new ones all the time; no call may fail."""

    def __init__(self, address: str, access: dict[str, Any]) -> None:
        self._address, self._access = address, access
        self._count = 0
        self._is_over = False
        self._task = asyncio.ensure_future(self._run())

    async def more(self) -> None:
        """Go on for as long as it takes to hear of a change, and make some calls then."""
        end = asyncio.get_running_loop().time() + 3
        before = self._count
        while self._count < before + 10 or asyncio.get_running_loop().time() < end:
            if self._task.done():
                self._task.result()
            await asyncio.sleep(0.05)

    async def stop(self) -> None:
        self._is_over = True
        await self._task

    async def _run(self) -> None:
        async with connect(self._address, **self._access) as lasting:
            channel = await lasting.open_channel("orders")
            async with channel.producer() as producer:
                while not self._is_over:
                    await producer.send(b"x")
                    async with connect(self._address, **self._access) as client:
                        assert await client.list_channels() == ["orders"]
                    self._count += 1
