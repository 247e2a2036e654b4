"""Commits the offsets that consumer groups have in the source of a mirror."""

from __future__ import annotations

from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.batch_meta import MirroredCommit
from woodpecker.streaming.core.features import MIRRORS
from woodpecker.streaming.core.groups.records import Committed, Group, home_of, size_of_offset
from woodpecker.streaming.core.mirror.rules import has_moved, offsets_to_copy
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.records import Life
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.txn.records import in_parts
from woodpecker.streaming.metadata.homes import find_homes
from woodpecker.streaming.node.leader import LOOK_AT_OWNER_MS, PchannelLeader
from woodpecker.streaming.requests import Channel
from woodpecker.streaming.requests.mirror import CommitMirrored, CopiedOffset, MirroredGroup

_TO_COMMIT = (Action.READ, Action.WRITE, Action.CONFIGURE)


class GroupRequests:
    """Answers ``CommitMirrored`` for the leaders of one node."""

    def __init__(self) -> None:
        self._homes = 0

    async def answer(self, leader: PchannelLeader, request: CommitMirrored) -> MirroredGroup:
        """Authorize and carry out a request. Raises: Refused, WoodpeckerError."""
        fold, name = leader.sequencer.fold, request.group
        commits = any(one.offset >= 0 for one in request.offsets)
        leader.context.authorizer.check(Action.USE_GROUP if commits else Action.SEE_GROUP, name)
        self._homes = self._homes or await find_homes(leader.context.records)
        if not self._homes:
            raise Refused(Refusal(kind=ErrorCode.LATER, message="the logs are being created"))
        if leader.name != f"p{home_of(name, self._homes)}":
            return MirroredGroup(homes=self._homes)
        if commits:
            # The copy of the catalog may not know yet that a topic was promoted.
            await leader.context.catalog.sync()
        topics = {one: topic for one in request.offsets if (topic := await _topic_of(leader, one))}
        wanted = [one for one in topics if one.offset >= 0 and source_of(topics[one].attributes)]
        if wanted:
            await leader.require_level(MIRRORS, "a mirror")
            _commit(leader, request, wanted)
        stored = dict(fold.groups.get(name, Group()).offsets)
        offsets = [
            CopiedOffset(name=one.name, vcid=one.vcid, offset=found.offset, metadata=found.metadata)
            for one in topics
            if (found := stored.get(one.vcid)) is not None
        ]
        # A user who names no topic of theirs must not learn which groups exist.
        is_moved = bool(topics) and has_moved(fold, name)
        await leader.settled()
        # Copiers ask often, and each proof is a request to the store.
        if leader.proof_age_ms >= LOOK_AT_OWNER_MS:
            await leader.prove()
        return MirroredGroup(homes=self._homes, has_moved=is_moved, offsets=offsets)


async def _topic_of(leader: PchannelLeader, asked: CopiedOffset) -> Channel | None:
    """Check the caller's permissions, and return the partition's topic unless it was deleted."""
    catalog, authorizer = leader.context.catalog, leader.context.authorizer
    partition = await catalog.find(
        asked.name, lambda known: known.vcid == asked.vcid and known.state == Life.ACTIVE
    )
    topic = "" if partition is None else partition.topic
    for action in _TO_COMMIT if asked.offset >= 0 else (Action.READ_OFFSETS,):
        authorizer.check(action, asked.name, topic)
    if partition is None or partition.vcid != asked.vcid:
        return None
    return (
        await catalog.find(topic, lambda known: known.state == Life.ACTIVE) if topic else partition
    )


def _commit(leader: PchannelLeader, request: CommitMirrored, wanted: list[CopiedOffset]) -> None:
    group, subscribes = request.group, request.subscribes
    # The source's leader epoch is left out. A consumer would wait for a leader that has reached it.
    offsets = {one.vcid: Committed(offset=one.offset, metadata=one.metadata) for one in wanted}
    seen, sequencer = {one.vcid: one.expected for one in wanted}, leader.sequencer
    if changed := offsets_to_copy(
        sequencer.fold, group, offsets, seen, sequencer.next_tick, subscribes=subscribes
    ):
        parts = in_parts(changed, size_of_offset)
        leader.write_records(
            MirroredCommit(group=group, offsets=part, subscribes=subscribes) for part in parts
        )
