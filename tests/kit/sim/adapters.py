"""The adapters of one simulated client or node, which also reach the nodes of kind ``quorum``."""

from tests.kit.sim.network import MemoryNetwork
from tests.kit.sim.wire import TracedTransport

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.nodes import NodeDirectory
from woodpecker.log.rpc.base import Transport
from woodpecker.log.rules.ids import Kind
from woodpecker.log.segments.base import SegmentStore
from woodpecker.log.segments.quorum.store import QuorumSegments
from woodpecker.log.storage.base import ObjectStore
from woodpecker.observability.base import Observer
from woodpecker.testing.sim.adapters import SimAdapters
from woodpecker.testing.sim.trace import Trace


class AdaptersWithNodes(SimAdapters):
    """``name`` is the one by which the network knows the process."""

    def __init__(
        self,
        *,
        name: str,
        runtime: Runtime,
        observer: Observer,
        objects: ObjectStore,
        records: MetadataStore,
        network: MemoryNetwork,
        default_kind: Kind,
        trace: Trace | None = None,
    ) -> None:
        super().__init__(runtime=runtime, observer=observer, objects=objects, records=records)
        self._default_kind = default_kind
        self._transport: Transport = network.transport(name)
        if trace is not None:
            self._transport = TracedTransport(self._transport, name, trace)
        self.directory = NodeDirectory(records, runtime)
        self._on_nodes = QuorumSegments(self.directory, self._transport, runtime)

    async def close(self) -> None:
        await self._on_nodes.close()
        await self.directory.close()
        await self._transport.close()
        await super().close()

    @property
    def default_kind(self) -> Kind:
        return self._default_kind

    def segments(self, kind: Kind, storage: str) -> SegmentStore:
        return self._on_nodes if kind is Kind.QUORUM else super().segments(kind, storage)

    def check_kind(self, kind: Kind, storage: str) -> None:
        if kind is not Kind.QUORUM:
            super().check_kind(kind, storage)
