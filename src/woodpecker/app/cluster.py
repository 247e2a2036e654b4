"""Builds the parts that a client needs to talk to LogStore nodes, each on first use."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.security.credentials import Access
from woodpecker.errors import Unavailable
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.storage.base import ObjectStore

if TYPE_CHECKING:  # A client of a bucket or directory needs none of these.
    from woodpecker.app.store.proof import ProvenTransport
    from woodpecker.log.formats.messages import Welcome
    from woodpecker.log.metadata.nodes import NodeDirectory
    from woodpecker.log.rpc.any_node import AnyNode
    from woodpecker.log.rpc.base import Transport
    from woodpecker.log.segments.quorum.store import QuorumSegments


class Cluster:
    """Holds one client's transport, node directory and quorum segments. Use it on one loop."""

    def __init__(self, access: Access, runtime: Runtime, seeds: Sequence[str] = ()) -> None:
        self._access = access
        self._runtime = runtime
        self._seeds = seeds
        # Where the nodes are registered. It is set once the client has opened its metadata.
        self.metadata: MetadataStore | None = None
        self._transport: ProvenTransport | None = None
        self._any_node: AnyNode | None = None
        self._directory: NodeDirectory | None = None
        self._segments: QuorumSegments | None = None

    async def greet(self) -> Welcome:
        """Connect to any seed node and return its handshake response.

        Raises:
            Unavailable: no node responds.
            InvalidRequest: the nodes refuse this client, or are not LogStore nodes.
        """
        nodes = self._nodes()
        welcome = (await nodes.link()).welcome
        # Most clients never need this connection again, and the next request reconnects.
        await nodes.close()
        return welcome

    @property
    def directory(self) -> NodeDirectory:
        """The nodes registered in the store's metadata."""
        from woodpecker.log.metadata.nodes import NodeDirectory

        if self._directory is None:
            assert self.metadata is not None, "the client is open"
            self._directory = NodeDirectory(self.metadata, self._runtime)
        return self._directory

    @property
    def segments(self) -> QuorumSegments:
        """The store of ``quorum`` segments. There is one, whatever storage they are sealed to."""
        from woodpecker.log.segments.quorum.store import QuorumSegments

        if self._segments is None:
            self._segments = QuorumSegments(
                self.directory, self.transport, self._runtime, zone=self._access.zone
            )
        return self._segments

    def objects(self, url: str, storage: str) -> ObjectStore:
        """Return an object store that reads a bucket through the nodes."""
        from woodpecker.log.storage.through_nodes import ThroughNodes

        return ThroughNodes(url, storage, self._nodes())

    @property
    def transport(self) -> Transport:
        """The transport that connects to nodes of this store and refuses those of any other."""
        from woodpecker.app.store.proof import ProvenTransport
        from woodpecker.log.rpc.tcp import TcpTransport

        if self._transport is None:
            far = TcpTransport(self._runtime, self._access, load_secrets=self._stored_secrets)
            self._transport = ProvenTransport(far)
        self._transport.metadata = self.metadata
        return self._transport

    async def close(self) -> None:
        """Close the parts that were created."""
        for part in (self._segments, self._directory, self._any_node, self._transport):
            if part is not None:
                await part.close()

    async def _stored_secrets(self) -> Sequence[str]:
        """Return the secrets that the cluster has generated, or none before the store is known."""
        from woodpecker.streaming.codec.records import ACCESS
        from woodpecker.streaming.metadata.store import StreamRecords

        if self.metadata is None:
            return ()
        rules = (await StreamRecords(self.metadata, self._runtime).load(ACCESS)).record
        return () if rules is None else rules.secrets

    def _nodes(self) -> AnyNode:
        from woodpecker.log.rpc.any_node import AnyNode

        if self._any_node is None:
            self._any_node = AnyNode(self.transport, self._addresses, self._runtime)
        return self._any_node

    async def _addresses(self) -> Sequence[str]:
        """Return the addresses of the nodes that are up, followed by the seed addresses."""
        if self.metadata is None:
            return self._seeds
        try:
            found = await self.directory.addresses()
        except Unavailable:  # The metadata store is unreachable.
            return self._seeds
        return list(dict.fromkeys((*found, *self._seeds)))
