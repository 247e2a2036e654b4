"""SeaweedFS: a real S3 server that honours every condition Woodpecker needs."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import aiohttp

from woodpecker.base.host.programs import require_program, weed_alone
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import NotFound
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.url import parse_store_url
from woodpecker.testing.servers.process import (
    LOOPBACK,
    Host,
    ServerProcess,
    free_port,
)

GRPC_BESIDE = 10_000  # each port P also takes P + 10,000
SOCKETS = Path("/tmp")  # no flag moves all of its Unix sockets
BUCKETS_TIMEOUT_S = 60
UNTYPED = ("Content-Type",)  # any would mean a file


class SeaweedServer(ServerProcess):
    """``weed mini`` on loopback with the given buckets.

    It survives ``kill`` and ``restart`` with all acknowledged objects (page cache kept).
    """

    ACCESS_KEY = "admin"
    SECRET_KEY = "secretsecret"

    def __init__(
        self, data_dir: Path, *, buckets: Sequence[str] = ("bucket",), host: Host = LOOPBACK
    ) -> None:
        self.port = free_port(beside=GRPC_BESIDE)
        others = {
            name: free_port(beside=GRPC_BESIDE)
            for name in ("master.port", "volume.port", "filer.port", "admin.port")
        }
        program = require_program("weed")
        argv = [
            str(program), "-logtostderr", "mini", f"-dir={data_dir}",
            f"-ip={host.address}", f"-ip.bind={host.address}",
            *weed_alone(program), f"-s3.port={self.port}",
            *(f"-{name}={port}" for name, port in others.items()),
        ]  # fmt: skip
        self._sockets = [
            SOCKETS / f"seaweedfs-{name.removesuffix('.port')}-{ending}.sock"
            for name, port in {"s3.port": self.port, **others}.items()
            for ending in (port, f"grpc-{port + GRPC_BESIDE}")
        ]
        self._buckets = tuple(buckets)
        self._filer = f"http://{host.address}:{others['filer.port']}"
        self._master = f"http://{host.address}:{others['master.port']}"
        self._is_new = True
        super().__init__(
            argv,
            ready_url=f"http://{host.address}:{self.port}/healthz",
            data_dir=data_dir,
            env=self.credentials,
            host=host,
        )

    async def start(self) -> None:
        """Start it with its buckets, which are folders of its filer: S3 shows them a little later."""
        await super().start()
        async with asyncio.timeout(BUCKETS_TIMEOUT_S), aiohttp.ClientSession() as session:
            for bucket in self._buckets:
                made = session.put(f"{self._filer}/buckets/{bucket}/", skip_auto_headers=UNTYPED)
                async with made as reply:
                    reply.raise_for_status()
                while not await self._has(bucket):  # noqa: ASYNC110  nothing tells us
                    await asyncio.sleep(0.05)
            if self._is_new and self._buckets:
                await self._warm_up(session)
        self._is_new = False

    async def _warm_up(self, session: aiohttp.ClientSession) -> None:
        """Wait until it accepts writes without delay.

        Once version 4.18 has a volume, it assigns no space until it has run for 15 seconds. The first
        write creates a volume, so the second one would wait. Later versions have no such pause.
        """
        assigned = 0
        while assigned < 2:
            asked = session.get(
                f"{self._master}/dir/assign", params={"collection": self._buckets[0]}
            )
            async with asked as reply:
                assigned += reply.ok
            await asyncio.sleep(0.1)

    async def stop(self) -> None:
        """End it at once: asked to end, it takes more than ten seconds, and keeps no more."""
        await self.kill()

    async def kill(self) -> None:
        """End it at once, and remove the sockets that it leaves outside its directory."""
        await super().kill()
        for socket in self._sockets:
            with suppress(FileNotFoundError, PermissionError):
                socket.unlink()

    async def _has(self, bucket: str) -> bool:
        keys = {"access_key_id": self.ACCESS_KEY, "secret_access_key": self.SECRET_KEY}
        store = CloudObjectStore(parse_store_url(self.url(bucket), **keys), SystemRuntime())
        try:
            async for _ in store.list("none/"):
                pass
        except NotFound:
            return False
        finally:
            await store.close()
        return True

    @property
    def endpoint(self) -> str:
        return f"http://{self._host.address}:{self.port}"

    @property
    def credentials(self) -> Mapping[str, str]:
        """Environment variables that let a client in."""
        return {"AWS_ACCESS_KEY_ID": self.ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": self.SECRET_KEY}

    def url(self, bucket: str = "bucket", prefix: str = "") -> str:
        """A URL for ``connect``; credentials come from the environment or from keywords."""
        allowed = "" if self._host.address.startswith("127.") else "&allow_http=true"
        return f"s3://{bucket}/{prefix}?endpoint={self.endpoint}{allowed}"
