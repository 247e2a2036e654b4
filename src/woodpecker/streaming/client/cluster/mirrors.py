"""The client that a copier uses to create, fill and promote mirrored topics."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import together
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import AlreadyExists, NotFound
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.client.connection.failures import as_error
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.groups.records import Committed, home_of
from woodpecker.streaming.core.mirror.source import MirrorSource, source_of
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.frames import MapEntry
from woodpecker.streaming.requests import (
    ChangeChannel,
    Channel,
    CreateChannel,
    ListChannels,
    Locate,
    Request,
)
from woodpecker.streaming.requests.mirror import (
    AppendMirrored,
    CommitMirrored,
    CopiedGroups,
    CopiedOffset,
    CopiedRange,
    DescribeMirrored,
    ListCopiedGroups,
    MirroredPartition,
    MirroredPartitions,
    PromoteMirror,
    RevertMirror,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupCopy:
    """A consumer group's offsets here, by vcid.

    Attributes:
        has_moved: whether it has had a member or another commit here.
        is_followed: whether copiers may commit where it has no offset of its own [C270].
        own: the vcids in which its offset is not known to be a copier's.
    """

    name: str
    has_moved: bool
    offsets: Mapping[int, int]
    is_followed: bool = True
    own: frozenset[int] = frozenset()


class Mirrors:
    """Sends a copier's requests, and repeats them while leaders change.

    A topic is described by the ``Channel`` of its partition 0. Every method can raise Unavailable
    or OutcomeUnknown if nobody answers in time, and may then be called again.
    """

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._homes = 1

    @property
    def environment(self) -> Environment:
        """What is needed to read the copies."""
        return self._env

    # --- topics ---

    async def create(self, request: CreateChannel, source: MirrorSource) -> Channel:
        """Create a mirrored topic, or return it if it mirrors this source topic already.

        Raises:
            AlreadyExists: the topic is an ordinary one, was promoted, or mirrors another topic id.
            InvalidRequest: a permission is missing.
        """
        what = f"create the mirror of {request.name!r}"
        attributes = (*request.attributes, *source.attributes)
        request = replace(request, attributes=attributes, exist_ok=True)
        topic = await ask_coordinator(self._env, request, what, changes=True)
        found = source_of(topic.attributes)
        if found is None or found.topic_id != source.topic_id:
            state = "is not a mirror" if found is None else "mirrors another topic of that name"
            raise AlreadyExists(f"{what}: it exists here and {state}; delete it, or leave it out")
        return topic

    async def change(self, request: ChangeChannel) -> Channel:
        """Change a topic's settings, or add partitions, which are mirrored from the start."""
        return await ask_coordinator(self._env, request, f"change {request.name!r}", changes=True)

    async def topics(self, *, mirrors: bool = False) -> list[Channel]:
        """Return all topics that the user may see. ``source_of`` tells which are mirrored.

        Args:
            mirrors: the others may be left out.
        """
        found: list[Channel] = []
        while True:
            request = ListChannels(start_after=found[-1].name if found else "", mirrors=mirrors)
            page = await ask_coordinator(self._env, request, "list the topics")
            found += page.channels
            if not (page.more and page.channels):
                return found

    async def partitions(self, topic: Channel) -> list[Channel]:
        """Return the partitions of a topic in order. Raises: NotFound: it was deleted."""
        names = [partition_name(topic.name, at) for at in range(topic.partitions)]
        reply = await ask_coordinator(self._env, Locate(names=names), f"find {topic.name!r}")
        found = {channel.name: channel for channel in reply.channels}
        if len(found) < len(names) or found[topic.name].vcid != topic.vcid:
            raise NotFound(f"topic {topic.name!r} was deleted")
        return [found[name] for name in names]

    async def promote(
        self, topic: Channel, ends: Sequence[int] | None, *, finish: bool = False
    ) -> Channel:
        """Make a topic writable if its partitions end at ``ends``, or in any case with None.

        Repeating it finishes an interrupted promotion. Promoted partitions are not checked again.
        With ``finish``, the topic becomes a finished channel instead of a writable one.

        Raises:
            Conflict: a partition ends elsewhere, or the number of partitions differs.
        """
        request = PromoteMirror(
            name=topic.name, vcid=topic.vcid, ends=ends or (), force=ends is None, finish=finish
        )
        return await ask_coordinator(self._env, request, f"promote {topic.name!r}", changes=True)

    async def revert(
        self, topic: Channel, source: MirrorSource, *, dry_run: bool = False
    ) -> Channel:
        """Make a promoted topic a mirror again. Repeating it finishes an interrupted call.

        Raises:
            Conflict: it was written to or has grown, or a transaction is open in it.
            InvalidRequest: a permission is missing.
        """
        request = RevertMirror(
            name=topic.name,
            vcid=topic.vcid,
            partitions=topic.partitions,
            servers=source.servers,
            topic_id=source.topic_id,
            dry_run=dry_run,
        )
        what = f"revert {topic.name!r}"
        return await ask_coordinator(self._env, request, what, changes=not dry_run)

    # --- partitions, of any number of topics ---

    async def describe(self, partitions: Sequence[Channel]) -> list[MirroredPartition]:
        """Return the state of each partition. Raises: NotFound: one was deleted."""
        found = await self._ask_leaders(
            [(channel, channel.vcid) for channel in partitions],
            lambda pchannel, vcids: DescribeMirrored(pchannel=pchannel, vcids=vcids),
            "describe mirrored partitions",
        )
        for partition, state in zip(partitions, found, strict=True):
            if state.refusal is not None:
                raise as_error(state.refusal, f"describe {partition.name!r}")
        return found

    async def append(
        self, ranges: Sequence[tuple[Channel, CopiedRange]]
    ) -> list[MirroredPartition]:
        """Append each range to its partition, and return their states once that is durable.

        Records below a range's ``expected_end`` or ``start`` are left out, even within a batch.
        Calls may overlap, because a leader briefly holds a range that has overtaken an earlier one.
        After a refusal with CONDITION or LATER, continue at the ``end`` of that state.

        Raises:
            Corrupt: a batch that has to be cut is damaged.
        """
        return await self._ask_leaders(
            [(partition, await _without_overlap(copied)) for partition, copied in ranges],
            lambda pchannel, own: AppendMirrored(pchannel=pchannel, ranges=own),
            "append to mirrored partitions",
            changes=True,
        )

    async def _ask_leaders[T](
        self,
        items: Sequence[tuple[Channel, T]],
        make: Callable[[str, list[T]], Request[MirroredPartitions]],
        what: str,
        *,
        changes: bool = False,
    ) -> list[MirroredPartition]:
        """Send one request to each log. Items that a split takes away meanwhile are sent afterwards."""
        states: dict[int, MirroredPartition] = {}

        async def ask(numbers: list[int]) -> None:
            first, sent = items[numbers[0]][0], list[int]()

            def request(owner: MapEntry) -> Request[MirroredPartitions]:
                sent[:] = [at for at in numbers if self._holder(items[at][0]) == owner.pchannel]
                return make(owner.pchannel, [items[at][1] for at in sent])

            reply = await ask_owner(
                self._env, first.pchannel, request, what, changes=changes, vcid=first.vcid
            )
            states.update(zip(sent, reply.partitions, strict=True))

        while len(states) < len(items):
            by_log = defaultdict[str, list[int]](list)
            for at, (partition, _) in enumerate(items):
                if at not in states:
                    by_log[self._holder(partition)].append(at)
            await together(ask, list(by_log.values()))
        return [states[at] for at in range(len(items))]

    def _holder(self, partition: Channel) -> str:
        return self._env.routing.holder(partition.pchannel, partition.vcid)

    # --- consumer groups ---

    async def group(self, name: str, partitions: Sequence[Channel]) -> GroupCopy:
        """Return a group's offsets here in these partitions."""
        asked = [CopiedOffset(name=partition.name, vcid=partition.vcid) for partition in partitions]
        return await self._commit(name, asked)

    async def copied_groups(self, partitions: Sequence[Channel]) -> dict[str, Sequence[int]]:
        """Map each group that has copied offsets in these partitions to their vcids.

        Raises:
            InvalidRequest: the servers are of a release that cannot list them.
        """
        asked = [CopiedOffset(name=partition.name, vcid=partition.vcid) for partition in partitions]

        async def ask(home: int) -> CopiedGroups:
            request = ListCopiedGroups(pchannel=f"p{home}", partitions=asked)
            return await ask_owner(self._env, request.pchannel, request, "list the copied groups")

        first = await ask(0)
        replies = [first, *await together(ask, range(1, first.homes))]
        return {group.name: group.vcids for reply in replies for group in reply.groups}

    async def commit(
        self,
        seen: GroupCopy,
        offsets: Sequence[tuple[Channel, Committed]],
        *,
        subscribes: bool = False,
        deleted: Sequence[Channel] = (),
    ) -> GroupCopy:
        """Commit a group's offsets from the source, none of which may be beyond our end.

        An offset is skipped if the group has its own in that partition, if its topic was promoted,
        or if another copier has changed it since ``seen``.

        Args:
            seen: a result of ``group`` or ``commit`` from before the source was asked [C193].
            subscribes: whether the group's protocol type in the source is "consumer".
            deleted: the partitions whose offsets are removed, unless the group has moved [C271].
        Returns:
            ``seen``, updated with what the group has in these partitions afterwards.
        """
        asked = [
            CopiedOffset(
                name=partition.name,
                vcid=partition.vcid,
                offset=offset.offset,
                metadata=offset.metadata,
                expected=seen.offsets.get(partition.vcid, -1),
            )
            for partition, offset in offsets
        ]
        asked += [
            CopiedOffset(
                name=channel.name,
                vcid=channel.vcid,
                expected=seen.offsets[channel.vcid],
                is_deleted=True,
            )
            for channel in deleted
        ]
        found = await self._commit(seen.name, asked, subscribes=subscribes)
        named = {offset.vcid for offset in asked}
        others = {vcid: offset for vcid, offset in seen.offsets.items() if vcid not in named}
        return replace(found, offsets={**others, **found.offsets}, own=seen.own - named | found.own)

    async def _commit(
        self, group: str, offsets: Sequence[CopiedOffset], *, subscribes: bool = False
    ) -> GroupCopy:
        what = f"copy the offsets of group {group!r}"
        while True:
            home = home_of(group, self._homes)
            request = CommitMirrored(
                pchannel=f"p{home}", group=group, offsets=offsets, subscribes=subscribes
            )
            reply = await ask_owner(self._env, request.pchannel, request, what, changes=True)
            self._homes = reply.homes
            if home == home_of(group, reply.homes):
                own = (
                    offset.vcid
                    for offset in reply.offsets
                    if reply.has_moved and not offset.is_copy
                )
                return GroupCopy(
                    name=group,
                    has_moved=reply.has_moved,
                    offsets={offset.vcid: offset.offset for offset in reply.offsets},
                    is_followed=reply.is_followed,
                    own=frozenset(own),
                )


async def _without_overlap(copied: CopiedRange) -> CopiedRange:
    # Every administrative command imports this module, but only a mirror needs Kafka's codecs.
    from woodpecker.streaming.codec.kafka_records import from_offset  # noqa: PLC0415

    first = max(copied.expected_end, copied.start)
    budget = WorkBudget()
    rests = [await budget.run(from_offset(batch, first)) for batch in copied.batches]
    return replace(copied, batches=[rest for rest in rests if rest])
