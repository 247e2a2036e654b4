"""Keeps the client of a copied store from connecting to the nodes of the original.

A copy of a store contains the records of the original's nodes, which may still be running at those
addresses. Each process is asked once to prove that it has our store (``log/rules/proofs.py``). While the
metadata store is unreachable, nodes that have already done so remain usable.
"""

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.formats.messages import Prove, Proven, RefusedReply
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.proofs import is_same_store
from woodpecker.log.rpc.base import Link, Transport

PROOF_TIMEOUT_MS = 10_000

HOW_TO_DETACH = "to get an independent store, run `woodpecker backup` on the original and then `woodpecker restore`"


class ProvenTransport:
    """A ``Transport`` that returns a link only after the node has proved that it has our store.

    Attributes:
        metadata: this client's metadata store. While it is None, the user has named the nodes and
            no proof is required.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._proven: set[tuple[str, str, str]] = set()
        self.metadata: MetadataStore | None = None

    async def connect(self, address: str, *, timeout_ms: int) -> Link:
        """Connect as ``Transport.connect`` does, then verify the node.

        Raises: InvalidRequest also if the node has another store, of which ours is a copy.
        """
        link = await self._transport.connect(address, timeout_ms=timeout_ms)
        try:
            await self._check(address, link)
        except BaseException:
            await link.close()
            raise
        return link

    async def close(self) -> None:
        await self._transport.close()

    async def _check(self, address: str, link: Link) -> None:
        who = (address, link.welcome.node, link.welcome.incarnation)
        if self.metadata is None or who in self._proven:
            return
        if not await self._has_our_store(link, self.metadata):
            raise InvalidRequest(
                f"this store is a copy: node {link.welcome.node} at {address} has the original, and is left "
                f"alone; {HOW_TO_DETACH}"
            )
        self._proven.add(who)

    async def _has_our_store(self, link: Link, metadata: MetadataStore) -> bool:
        answer = (await link.send(Prove(), timeout_ms=PROOF_TIMEOUT_MS)).message
        if isinstance(answer, RefusedReply):
            raise Unavailable(f"node {link.welcome.node}: {answer.text}")
        assert isinstance(answer, Proven), answer
        return await is_same_store(metadata, answer.proof)
