"""Coordinators and streaming nodes as real processes."""

from pathlib import Path

from woodpecker.base.host.children import WOODPECKER, as_arguments
from woodpecker.testing.servers.process import LOOPBACK, Host, ServerProcess, free_port


class StreamingMember(ServerProcess):
    """``woodpecker node serve`` (with a name) or ``woodpecker coordinator serve`` (``node`` "").

    Args:
        name: of its directory in ``directory``.
        store, metadata: URLs, as for a client.
        ttl_ms: how long it may be silent before it is gone; 0: as by default.
        advertise_port: what others are told instead of its own port (a relay).
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        node: str = "",
        store: str,
        metadata: str | None = None,
        mode: str | None = None,
        ttl_ms: int = 6_000,
        advertise_port: int | None = None,
        serves_kafka: bool = False,
        host: Host = LOOPBACK,
    ) -> None:
        self.name = name
        self.node = node
        self.port = free_port()
        self.address = f"{host.address}:{advertise_port or self.port}"
        self.http = f"{host.address}:{free_port()}"
        self.kafka = f"{host.address}:{free_port()}" if node and serves_kafka else ""
        flags = {
            "node": node,
            "listen": f"{host.address}:{self.port}",
            "advertise": self.address,
            "http": self.http,
            "store": store,
            "metadata": metadata,
            "session-ttl-ms": str(ttl_ms or ""),
            "beat-ms": str(ttl_ms // 4 or ""),
            "mode": None if node else mode,
            "kafka": self.kafka,
        }
        super().__init__(
            [*WOODPECKER, "node" if node else "coordinator", "serve", *as_arguments(flags)],
            ready_url=f"http://{self.http}/readyz",
            data_dir=directory / name,
            env=host.open_service,
            host=host,
        )
