"""Kind ``quorum`` (quorum-buffer mode): every block on several LogStore nodes.

The rules are in ``core``: ``quorum_append`` (a writer's pipeline), ``quorum_recovery`` (ending somebody
else's segment), ``segment_copy`` (what a node does). Here they are carried out from the client's side.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.errors import Closed, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.formats.messages import Tell
from woodpecker.log.rpc.base import Transport
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Ensemble, Manifest, Member, Segment, SegmentLocation
from woodpecker.log.segments.base import ReadManifest, Recovered, SegmentRef, Survey
from woodpecker.log.segments.quorum.base import Nodes
from woodpecker.log.segments.quorum.copies import Copies
from woodpecker.log.segments.quorum.links import CONNECT_MS, TELL_MS, Links, Peer
from woodpecker.log.segments.quorum.reader import Confirmed, QuorumSource
from woodpecker.log.segments.quorum.recovery import Recovery
from woodpecker.log.segments.quorum.reports import confirm_stored
from woodpecker.log.segments.quorum.scrubbing import scrub
from woodpecker.log.segments.quorum.survey import Census
from woodpecker.log.segments.quorum.watch import Watch
from woodpecker.log.segments.quorum.writer import QuorumSegmentWriter
from woodpecker.log.storage.base import ObjectStore

CHOICES = 3  # how many ensembles are tried to find one whose replicas are all reachable
GRACE_MS = 500.0  # how long to wait for the slowest replicas once enough are connected


class QuorumSegments:
    """Segments of kind ``quorum`` on the nodes of one cluster.

    Args:
        nodes, transport: owned by the caller, which closes them after this store.
        zone: where this client is; its readers ask nodes there first.
    """

    kind = Kind.QUORUM
    finds_leftovers = True

    def __init__(
        self, nodes: Nodes, transport: Transport, runtime: Runtime, *, zone: str = ""
    ) -> None:
        self._nodes = nodes
        self._runtime = runtime
        self._zone = zone
        self._links = Links(nodes, transport, runtime)
        self._watch = Watch(self._links, runtime)
        self._confirmed = Confirmed()

    # --- writing ---

    async def prepare(
        self, log_id: str, segment: Segment, *, read_manifest: ReadManifest, timeout_ms: int
    ) -> tuple[SegmentLocation | None, QuorumSegmentWriter]:
        """Choose the replicas and connect to them. No node stores anything yet.

        Raises: Unavailable: too few nodes are reachable, with the reasons. InvalidRequest: they
        reject us.
        """
        manifest = await read_manifest()
        ensemble = await self._choose(manifest)
        writer = QuorumSegmentWriter(
            self._watch,
            tuple(self._links.peer(member) for member in ensemble.members),
            manifest=manifest,
            segment=segment,
            ensemble=ensemble,
            read_manifest=read_manifest,
            timeout_ms=timeout_ms,
        )
        return ensemble, writer

    async def _choose(self, manifest: Manifest) -> Ensemble:
        """Choose an ensemble in which enough replicas are reachable, and preferably all."""
        avoid = set(self._watch.bad_nodes(manifest))
        choices = CHOICES
        while True:
            ensemble = await self._nodes.choose(manifest, avoid=avoid)
            peers = [self._links.peer(member) for member in ensemble.members]
            missing = await self._connect(peers, ensemble.acks)
            nodes = {peer.member.node for peer in missing}
            choices -= 1
            if nodes <= avoid or not choices:
                break
            avoid |= nodes
        count = len(peers)
        if count - len(missing) < ensemble.acks:
            why = "; ".join(peer.why for peer in missing)
            refused = any(peer.is_refused for peer in missing)
            raise (InvalidRequest if refused else Unavailable)(
                f"log {manifest.name!r}: {count - len(missing)} of {count} nodes can be reached, "
                f"{ensemble.acks} must: {why}"
            )
        return ensemble

    async def _connect(self, peers: Sequence[Peer], enough: int) -> list[Peer]:
        """Connect to all, or to ``enough`` if the others take long; returns those not reached."""
        async with Scope(self._runtime) as scope:
            tasks = [
                scope.task(_reach(peer), f"reach {peer}") for peer in peers if not peer.is_usable
            ]
            for patience_ms in (GRACE_MS, CONNECT_MS - GRACE_MS):
                reached = sum(peer.is_usable for peer in peers)
                if patience_ms != GRACE_MS and reached >= enough:
                    break
                try:
                    async with asyncio.timeout(patience_ms / 1000):
                        await asyncio.gather(*(share_of(task) for task in tasks))
                    break
                except TimeoutError:
                    continue
        return [peer for peer in peers if not peer.is_usable]

    # --- taking over ---

    async def recover(self, ref: SegmentRef, *, token: str) -> Recovered:
        """Fence the replicas, find the end, and copy blocks until enough replicas have them."""
        copies = Copies(self._links, ref)
        found = await Recovery(copies, self._runtime, token=token).recover()
        self._watch.announce(ref.name, copies.peers)
        return found

    async def salvage(self, ref: SegmentRef, *, token: str) -> Recovered:
        """Keep what the responding replicas have, up to the first block that none of them can
        return.
        """
        copies = Copies(self._links, ref)
        found = await Recovery(copies, self._runtime, token=token).salvage()
        self._watch.announce(ref.name, copies.peers)
        return found

    async def confirm_stored(self, ref: SegmentRef) -> bool:
        """See ``ConfirmsBlocks``."""
        return await confirm_stored(Copies(self._links, ref))

    # --- reading ---

    def source(self, ref: SegmentRef) -> QuorumSource:
        """Reader of an OPEN or CLOSED segment."""
        return QuorumSource(
            self._links, self._watch, self._confirmed, self._runtime, ref, zone=self._zone
        )

    # --- afterwards: nodes seal and reclaim by themselves, clients only tell them ---

    async def seal_in_place(
        self, ref: SegmentRef, tail: bytes, at: int, objects: ObjectStore, key: str
    ) -> bool:
        """Return False, because the blocks are on nodes and the object belongs in a bucket."""
        return False

    async def reclaim(self, ref: SegmentRef, path: Path) -> None:
        """This kind has no use for a file."""

    async def hand_over(self, ref: SegmentRef) -> bool:
        """Notify the replicas that there is something to seal. Return whether any was reached."""
        return await self._tell(ref) > 0

    async def drop(self, ref: SegmentRef, *, keep_fence: bool) -> None:
        """Notify the replicas of a manifest change, so that each reads it and frees what it can.

        A replica that misses the notification finds out by itself later.
        """
        await self._tell(ref)

    async def _tell(self, ref: SegmentRef) -> int:
        copies = Copies(self._links, ref)
        answers = await asyncio.gather(
            *(
                copies.ask(index, Tell(name=ref.name), timeout_ms=TELL_MS)
                for index in range(len(copies.peers))
            ),
            return_exceptions=True,
        )
        for answer in answers:
            if isinstance(answer, BaseException) and not isinstance(answer, WoodpeckerError):
                raise answer
        return sum(not isinstance(answer, BaseException) for answer in answers)

    async def held(self, log_id: str) -> Sequence[tuple[int, str]]:
        """Return nothing, because preparing leaves no files and nodes clean up their own data."""
        return ()

    async def survey(self, log_id: str, first: int, *, is_thorough: bool) -> Survey:
        """Ask all nodes for their floor and their segments from ``first`` on."""
        return await Census(self._links, log_id, first).take(is_thorough=is_thorough)

    async def discover(self, log_id: str, first: int) -> tuple[Survey, Sequence[Segment]]:
        """Describe those segments, with the nodes that hold them as their ensembles."""
        census = Census(self._links, log_id, first)
        return await census.take(), await census.segments()

    async def log_names(self) -> dict[str, str]:
        """Return the logs that have blocks on the nodes that respond."""
        census = Census(self._links)
        await census.take()
        return census.names()

    async def scrub(self, members: Sequence[Member], token: str) -> None:
        """See ``HasJournals``."""
        await scrub(self._links, members, token)

    async def close(self) -> None:
        """Close the links. Writers and readers that are still open get Closed."""
        await self._watch.close()
        await self._links.close()


async def _reach(peer: Peer) -> None:
    try:
        await peer.reach()
    except Closed:
        raise
    except WoodpeckerError:
        return  # ``peer.why`` has the reason
