"""Puts the roles of a streaming server together into one process."""

from dataclasses import replace

from woodpecker.server import process
from woodpecker.server.http import Site
from woodpecker.server.process import ProcessBase
from woodpecker.server.roles.kafka import KafkaRole, near
from woodpecker.server.roles.readiness import until_serving
from woodpecker.server.roles.streaming import Ready, StreamingRole, console_of
from woodpecker.server.roles.streaming_settings import (
    ProcessSettings,
)
from woodpecker.server.roles.workers import WorkersRole
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.member import Member


class StreamingProcess(process.Process[Ready]):
    """The process of ``up``, ``node serve`` and ``coordinator serve``, which has no journal."""

    def __init__(self, settings: ProcessSettings) -> None:
        node = settings.roles.node
        base = ProcessBase(
            area="streaming",
            title=f"node {node}" if node else "coordinator",
            store=settings.store,
            metadata=settings.metadata,
            buffer=settings.buffer,
            background=bool(node),
            http=settings.http,
            http_tls=settings.http_tls,
            access=settings.access,
        )
        self._role = role = StreamingRole(settings)
        self._has_console = settings.worker == 1
        roles: list[process.Role] = [role]
        kafka = None
        if settings.kafka is not None:
            kafka = KafkaRole(replace(settings.kafka, usual=near(settings.listen)), role)
            roles.append(kafka)
        if node and settings.worker == 1:
            roles.append(WorkersRole(role, kafka))
        super().__init__(
            base, roles, lambda: replace(role.ready, kafka="" if kafka is None else kafka.address)
        )

    @property
    def member(self) -> Member | None:
        """The running member, or None during startup."""
        return self._role.member

    async def _until_serving(self) -> None:
        member = self.member
        if member is not None and member.coordinator is not None:
            await until_serving(self, member.coordinator, alone=member.node)

    def _site(self) -> Site | None:
        return console_of(self, self._role) if self._has_console else None

    def connect(self, address: str) -> StreamingClient:
        """Return an unopened in-process client of this process."""
        return self._role.connect(address)
