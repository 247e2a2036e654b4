"""Checks what the nodes of kind ``quorum`` promise, at the moment of each response."""

import json
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from woodpecker.log.formats.block import parse_header
from woodpecker.log.formats.messages import (
    Append,
    Appended,
    Blocks,
    Fence,
    ListSegments,
    Read,
    Repair,
    Reply,
    Request,
    Status,
    Stored,
    Voted,
)
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.manifest import Manifest, Segment


@dataclass(slots=True)
class _Copy:
    """What one node was sent for one segment, and what it has promised.

    Attributes:
        stored: the last block that it has reported as stored, to the writer or to a recovery.
        acknowledged: the last block that it has acknowledged to the writer, or listed as synced
            before any fence.
        fencing: for each fence that has no response yet, the process that received it.
    """

    received: set[int] = field(default_factory=set)
    stored: int = NO_BLOCK
    acknowledged: int = NO_BLOCK
    fencing: list[str] = field(default_factory=list)
    has_voted: bool = False


class NodeWitness:
    """Holds each node to its earlier responses, and each recovery to the responses of all nodes.

    A broken promise loses data only if a second fault follows at the right moment, so readers
    would rarely notice one.
    """

    def __init__(self, fail: Callable[[str, str], None]) -> None:
        self._fail = fail
        self._copies: dict[tuple[str, int], dict[str, _Copy]] = defaultdict(dict)
        self._segments: dict[tuple[str, int], Segment] = {}
        self._begin_empty: set[tuple[str, int]] = set()  # segments with the block of L43

    def on_request(self, process: str, request: Request, payload: memoryview) -> None:
        """Note a request that a node's process is about to serve."""
        if isinstance(request, Append | Repair):
            header = parse_header(payload, where=process)
            self._copy(process, request).received.add(header.number)
            if not (header.number or header.count or header.has_facts):
                self._begin_empty.add((header.log_id, header.segment_id))
        elif isinstance(request, Fence):
            self._copy(process, request).fencing.append(process)

    def on_reply(self, process: str, request: Request, reply: Reply) -> None:
        """Check a response of a node's process."""
        if isinstance(request, ListSegments) and isinstance(reply, Status):
            self._listed(process, reply)
        if not isinstance(request, Append | Repair | Fence | Read):
            return
        copy, key = self._copy(process, request), (request.target.log_id, request.target.segment_id)
        where = f"{process}, segment {key[1]} of {request.target.log_id}"
        if isinstance(request, Fence):
            copy.fencing.remove(process)
        if isinstance(reply, Appended) and (copy.has_voted or process in copy.fencing):
            self._fail("L21", f"{where}: block {reply.number} was acknowledged after a fence")
        # A repair confirms nothing, because a later takeover may leave out what it has copied.
        if isinstance(reply, Appended):
            copy.acknowledged = max(copy.acknowledged, reply.number)
        if isinstance(reply, Appended | Stored):
            copy.stored = max(copy.stored, reply.number)
            if not copy.received.issuperset(range(reply.number)):
                self._fail("L18", f"{where}: block {reply.number} was acknowledged behind a gap")
        elif isinstance(reply, Voted):
            copy.has_voted = True
            last = NO_BLOCK if reply.tip is None else reply.tip.number
            if reply.complete and last < copy.stored:
                self._fail("L23", f"{where}: {reply} omits block {copy.stored}")
        elif isinstance(reply, Blocks) and isinstance(request, Read) and request.limit is None:
            segment = self._segments.get(key)
            if segment and segment.end is None and reply.last > self._confirmed(key[0], segment):
                self._fail("I5", f"{where}: block {reply.last} was shown before it was confirmed")

    def _listed(self, process: str, reply: Status) -> None:
        """Count a block that was synced, although a crash kept the node from acknowledging it."""
        for row in json.loads(reply.text):
            copy = self._copies[row["log_id"], row["segment_id"]].get(process.partition(".")[0])
            if copy is not None and row["fence"] is None:
                copy.acknowledged = max(copy.acknowledged, row["synced"])

    def awaits_close(self, log_id: str, segment: Segment) -> bool:
        """Whether a quorum of the nodes has a block of this open segment, other than an empty first."""
        first = int((log_id, segment.id) in self._begin_empty)
        return segment.ensemble is not None and self._confirmed(log_id, segment) >= first

    def after_put(self, before: Manifest | None, after: Manifest) -> None:
        """Check the end that a new manifest gives to the segment that was open."""
        now = {segment.id: segment for segment in after.segments if segment.ensemble is not None}
        self._segments.update({(after.log_id, number): one for number, one in now.items()})
        was = None if before is None else before.open_segment
        if was is None or was.ensemble is None or now.get(was.id) == was or after.is_tombstone:
            return
        end = now[was.id].end if was.id in now else None
        where = f"{after.name} segment {was.id}, closed at {end}"
        if (confirmed := self._confirmed(after.log_id, was)) > (end.block if end else NO_BLOCK):
            self._fail("L25", f"{where}: a quorum has acknowledged block {confirmed}")
        votes = sum(copy.has_voted for copy in self._copies[after.log_id, was.id].values())
        if after.epoch != was.epoch and len(was.ensemble.members) - votes >= was.ensemble.acks:
            self._fail("L25", f"{where}: after {votes} votes, its writer can still find a quorum")

    def _copy(self, process: str, request: Append | Repair | Fence | Read) -> _Copy:
        copies = self._copies[request.target.log_id, request.target.segment_id]
        return copies.setdefault(process.partition(".")[0], _Copy())

    def _confirmed(self, log_id: str, segment: Segment) -> int:
        """Return the last block that a quorum of the nodes has acknowledged to the writer."""
        assert segment.ensemble is not None
        acks = segment.ensemble.acks
        lasts = [copy.acknowledged for copy in self._copies[log_id, segment.id].values()]
        return sorted(lasts)[-acks] if len(lasts) >= acks else NO_BLOCK
