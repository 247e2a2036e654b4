"""What kind ``quorum`` needs to know of the cluster: which nodes there are, and where to find them."""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Protocol

from woodpecker.log.rules.manifest import Ensemble, Manifest, Member


class Nodes(Protocol):
    """The LogStore nodes of one cluster, as one client sees them. One event loop."""

    async def choose(
        self, manifest: Manifest, *, avoid: AbstractSet[str] = frozenset()
    ) -> Ensemble:
        """Choose the nodes for a log's next segment by its options, or 2 of 2 if no more are alive.

        Args:
            avoid: nodes that just failed for this writer. They are used only as a last resort.
        Raises: Unavailable: fewer than two nodes are usable now. The message says which and why.
        """

    async def address(self, member: Member) -> str:
        """Return a replica's current ``host:port``, also for a past incarnation that its node
        serves.

        Raises: Unavailable: it is unknown or down. ``retryable`` is False if its data is gone.
        """

    async def members(self) -> Sequence[Member]:
        """Return all nodes that may hold blocks, whether or not they are up. Raises: Unavailable."""

    def zone_of(self, node: str) -> str:
        """The zone of a node as last read; "" if unknown."""

    def wanted(self, ensemble: Ensemble, manifest: Manifest) -> bool:
        """Whether a better ensemble could be chosen now (a third node came back, one is draining)."""

    def failed(self, node: str) -> None:
        """Record that the node did not respond, so that placement avoids it for a while."""

    def answered(self, node: str, *, pressure: int = 0) -> None:
        """Record that the node responded. ``pressure`` is as in ``Appended``."""

    async def close(self) -> None:
        """Stop watching."""
