"""Commits the offsets that consumer groups have in the source of a mirror."""

from contextlib import suppress

from woodpecker.streaming.auth.authorizer import PRINCIPAL
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.batch_meta import Forget, MirroredCommit
from woodpecker.streaming.core.groups.records import (
    OFFSET_BYTES,
    Committed,
    Group,
    home_of,
    size_of_offset,
)
from woodpecker.streaming.core.mirror.rules import (
    copies_of,
    has_moved,
    is_followed,
    offsets_to_copy,
    offsets_to_remove,
)
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.records import Life
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.txn.records import in_parts
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.node.leader import LOOK_AT_OWNER_MS, PchannelLeader
from woodpecker.streaming.requests import Channel
from woodpecker.streaming.requests.mirror import (
    CommitMirrored,
    CopiedGroup,
    CopiedGroups,
    CopiedOffset,
    ListCopiedGroups,
    MirroredGroup,
)

_TO_COMMIT = (Action.READ, Action.WRITE, Action.CONFIGURE)


class GroupRequests:
    """Answers a copier's requests about groups for the leaders of one node."""

    def __init__(self, homes: Homes) -> None:
        self._homes = homes

    async def answer(
        self, leader: PchannelLeader, request: CommitMirrored | ListCopiedGroups
    ) -> MirroredGroup | CopiedGroups:
        """Authorize and carry out a request. Raises: Refused, WoodpeckerError."""
        if not (homes := await self._homes.find()):
            raise Refused(Refusal(kind=ErrorCode.LATER, message="the logs are being created"))
        if isinstance(request, ListCopiedGroups):
            return await self._list(leader, request, homes)
        return await self._commit(leader, request, homes)

    async def _list(
        self, leader: PchannelLeader, request: ListCopiedGroups, homes: int
    ) -> CopiedGroups:
        fold, groups = leader.sequencer.fold, []
        asked = {
            partition.vcid for partition in request.partitions if await _topic_of(leader, partition)
        }
        for name in fold.groups:
            if vcids := copies_of(fold, name) & asked:
                with suppress(Refused):
                    leader.context.authorizer.check(Action.SEE_GROUP, name)
                    groups.append(CopiedGroup(name=name, vcids=sorted(vcids)))
        await _confirm(leader)
        return CopiedGroups(homes=homes, groups=groups)

    async def _commit(
        self, leader: PchannelLeader, request: CommitMirrored, homes: int
    ) -> MirroredGroup:
        fold, name = leader.sequencer.fold, request.group
        commits = any(map(_is_change, request.offsets))
        leader.context.authorizer.check(Action.USE_GROUP if commits else Action.SEE_GROUP, name)
        if leader.name != f"p{home_of(name, homes)}":
            return MirroredGroup(homes=homes)
        if commits:
            # The copy of the catalog may not know yet that a topic was promoted.
            await leader.context.catalog.sync()
        topics = {
            offset: topic
            for offset in request.offsets
            if (topic := await _topic_of(leader, offset))
        }
        wanted = [
            offset
            for offset in topics
            if _is_change(offset) and source_of(topics[offset].attributes)
        ]
        if wanted:
            leader.check_serving()
            # A copier claims nothing, so that the group belongs to its first user here [C1500].
            owner = fold.group_owners.get(name, "")
            changed = tuple({topics[offset].name for offset in wanted})
            authorizer, principal = leader.context.authorizer, PRINCIPAL.get()
            if refusal := authorizer.owner_refusal(
                Action.USE_GROUP, name, principal, owner, changed
            ):
                raise Refused(refusal)
            _remove(leader, name, [offset for offset in wanted if offset.is_deleted])
            _write(leader, request, [offset for offset in wanted if not offset.is_deleted])
        stored, copies = dict(fold.groups.get(name, Group()).offsets), copies_of(fold, name)
        offsets = [
            CopiedOffset(
                name=offset.name,
                vcid=offset.vcid,
                offset=found.offset,
                metadata=found.metadata,
                is_copy=offset.vcid in copies,
            )
            for offset in topics
            if (found := stored.get(offset.vcid)) is not None
        ]
        # A user who names no topic of theirs must not learn which groups exist.
        reply = MirroredGroup(
            homes=homes,
            has_moved=bool(topics) and has_moved(fold, name),
            is_followed=not topics or is_followed(fold, name),
            offsets=offsets,
        )
        await _confirm(leader)
        return reply


async def _confirm(leader: PchannelLeader) -> None:
    await leader.settled()
    # Copiers ask often, and each proof is a request to the store.
    if leader.proof_age_ms >= LOOK_AT_OWNER_MS:
        await leader.prove()


def _is_change(asked: CopiedOffset) -> bool:
    return asked.offset >= 0 or asked.is_deleted


async def _topic_of(leader: PchannelLeader, asked: CopiedOffset) -> Channel | None:
    """Check the caller's permissions, and return the partition's topic unless it was deleted."""
    catalog, authorizer = leader.context.catalog, leader.context.authorizer
    partition = await catalog.find(
        asked.name, lambda known: known.vcid == asked.vcid and known.state == Life.ACTIVE
    )
    topic = "" if partition is None else partition.topic
    for action in _TO_COMMIT if _is_change(asked) else (Action.READ_OFFSETS,):
        authorizer.check(action, asked.name, topic)
    if partition is None or partition.vcid != asked.vcid:
        return None
    return (
        await catalog.find(topic, lambda known: known.state == Life.ACTIVE) if topic else partition
    )


def _write(leader: PchannelLeader, request: CommitMirrored, wanted: list[CopiedOffset]) -> None:
    group = request.group
    # The flag would replace the members that a group has here.
    subscribes = request.subscribes and not has_moved(leader.sequencer.fold, group)
    # The source's leader epoch is left out. A consumer would wait for a leader that has reached it.
    offsets = {
        offset.vcid: Committed(offset=offset.offset, metadata=offset.metadata, leader_epoch=-1)
        for offset in wanted
    }
    seen, sequencer = {offset.vcid: offset.expected for offset in wanted}, leader.sequencer
    if changed := offsets_to_copy(
        sequencer.fold, group, offsets, seen, sequencer.next_tick, subscribes=subscribes
    ):
        parts = in_parts(changed, size_of_offset)
        leader.write_records(
            MirroredCommit(group=group, offsets=part, subscribes=subscribes) for part in parts
        )


def _remove(leader: PchannelLeader, group: str, deleted: list[CopiedOffset]) -> None:
    seen = {offset.vcid: offset.expected for offset in deleted}
    if vcids := offsets_to_remove(leader.sequencer.fold, group, seen):
        parts = in_parts(vcids, lambda _: OFFSET_BYTES)
        leader.write_records(Forget(group=group, vcids=part) for part in parts)
