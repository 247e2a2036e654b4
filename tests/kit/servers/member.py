"""Members of a cluster as real processes: ``woodpecker up --advertise``, the same line for each."""

import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.kit.servers.logstore import LogStoreNode

from woodpecker.base.host.children import WOODPECKER, as_arguments
from woodpecker.testing.servers.process import LOOPBACK, Host, ServerProcess, free_port

START_S = 180.0


class ClusterMember(ServerProcess):
    """Its journal is ``data_dir``/disk, its log ``data_dir``/server.log.

    Args:
        name: of its directory in ``directory``; which name it has in the cluster is found out by itself.
        store, metadata: URLs, as for a client.
        host: where it runs. port: of its channels, at that host; 0: any that is free.
        flags: further words of the command line.
        env: added to the environment (credentials).
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        store: str,
        metadata: str | None = None,
        host: Host = LOOPBACK,
        port: int = 0,
        flags: tuple[str, ...] = (),
        env: Mapping[str, str] | None = None,
    ) -> None:
        self.name = name
        self.port = port or free_port()
        self.address = f"{host.address}:{self.port}"
        self.http = f"{host.address}:{free_port()}"
        self.disk = directory / name / "disk"
        given = {
            "store": store,
            "metadata": metadata,
            "dir": str(self.disk),
            "advertise": host.address,
            "port": str(self.port),
            "journal-port": str(free_port()),
            "http": self.http,
        }
        words = as_arguments(given)
        super().__init__(
            [*WOODPECKER, "up", *words, *flags],
            ready_url=f"http://{self.http}/readyz",
            data_dir=directory / name,
            env={**host.open_service, **(env or {})},
            host=host,
        )

    async def wait_ready(self, timeout_s: float = START_S) -> None:
        """Wait longer than for other servers, because it has two processes and opens logs."""
        await super().wait_ready(timeout_s)


class MemberNode(LogStoreNode):
    """A member in the place of a LogStore node: its journal's ``port`` and ``address``, its disk, its status.

    What happens to it happens to its machine: the journal, a process of its own, is killed and stopped with it.

    Attributes:
        node: its name. channels: ``host:port`` where others reach its channels.
        kafka: where Kafka's clients are served; "": they are not.
    Args:
        behind: address that others are told instead of its own, with the same ports (relays).
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        store: str,
        metadata: str | None = None,
        host: Host = LOOPBACK,
        behind: str = "",
        serves_kafka: bool = False,
        env: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(name, directory, store=store, metadata=metadata, host=host, env=env)
        advertised = behind or host.address
        self.node = name
        self.address = f"{advertised}:{self.port}"
        self.channels_port = free_port()
        self.channels = f"{advertised}:{self.channels_port}"
        self.kafka = f"{host.address}:{free_port()}" if serves_kafka else ""
        given = {
            "store": store,
            "metadata": metadata,
            "name": name,
            "dir": str(self.disk),
            "advertise": advertised,
            "host": host.address,
            "port": str(self.channels_port),
            "journal-port": str(self.port),
            "http": self.http,
            "kafka": self.kafka or "off",
        }
        words = as_arguments(given)
        self.argv = [*WOODPECKER, "up", *words]

    async def status(self) -> dict[str, Any]:
        """Of its journal. Raises: TimeoutError: the journal does not answer; as ``LogStoreNode.status``."""
        found: dict[str, Any] = await super().status()
        if "journal" not in found:
            raise TimeoutError(f"the journal of {self.name} does not answer")
        journal: dict[str, Any] = found["journal"]
        return journal

    async def wait_ready(self, timeout_s: float = START_S) -> None:
        """See ``ServerProcess``: it is two processes, and a busy machine takes its time."""
        await super().wait_ready(timeout_s)

    async def kill(self) -> None:
        """The machine is off."""
        self._signal_journal(signal.SIGKILL)
        await super().kill()

    def pause(self) -> None:
        """The machine sleeps."""
        super().pause()
        self._signal_journal(signal.SIGSTOP)

    def resume(self) -> None:
        """It wakes."""
        self._signal_journal(signal.SIGCONT)
        super().resume()

    def _signal_journal(self, number: signal.Signals) -> None:
        if self.pid is None:
            return
        with suppress(OSError):  # it has ended
            for child in Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split():
                os.kill(int(child), number)
