"""What one topic of a backup needs to come back into a running service.

``channel_logs.py`` writes the log that several of them share.
"""

import logging
from collections import Counter
from collections.abc import Container, Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import AlreadyExists, InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.formats.records import digest_of
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.client.environment import Environment as Service
from woodpecker.streaming.codec.records import TOPIC_DEFAULTS, VCHANNELS
from woodpecker.streaming.core.backup import extracting as rules
from woodpecker.streaming.core.backup.adoption import REQUEST_PREFIX
from woodpecker.streaming.core.backup.expiry import AgeLimits, span_of
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.channels import default_retention
from woodpecker.streaming.core.channels.topic_attributes import repaired
from woodpecker.streaming.core.features import (
    OLDEST_SERVED,
)
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.mirror.source import MIRROR_PREFIX
from woodpecker.streaming.core.queues.dead_letters import DEFAULT_SUFFIX, NO_CHANNEL
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.metadata.homes import find_homes
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import Channel, Locate
from woodpecker.streaming.requests.backup import (
    FinishRestore,
    RestoreGroup,
    RestoreShareGroup,
)
from woodpecker.tables.iceberg.core.names import table_of
from woodpecker.tools.backup import comparing
from woodpecker.tools.backup.channel_replicas import RestoredReplicas
from woodpecker.tools.backup.extracting import BackedUpService
from woodpecker.tools.backup.problems import Losses

GROUPS_AT_ONCE = 16

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredChannel:
    """What a restore has brought back. Queues count as subscriptions."""

    partitions: int
    messages: int
    bytes: int
    groups: tuple[str, ...]
    subscriptions: tuple[str, ...]
    replicas: tuple[str, ...] = ()


class ChannelRestore:
    """Restores the topic ``name`` of a backup as ``new_name``.

    Args:
        service: reaches the service of the client's store, as a member does.

    Attributes:
        topic: its record, with the name and the settings that it will have.
        partitions, sources: the records in the backup, and the fold of each one's log.
        missing: the copies of broadcasts to add, with the vcids in the backup.
    """

    def __init__(
        self,
        client: Client,
        service: Service,
        backup: BackedUpService,
        name: str,
        new_name: str,
        losses: Losses,
    ) -> None:
        self._client = client
        self._env = env = client.environment
        self._service = service
        self._records = StreamRecords(env.catalog.store, env.runtime)
        self._backup = backup
        self.partitions = backup.partitions(name)
        self._name = new_name
        self._request = REQUEST_PREFIX + digest_of(f"{backup.identity} {name}".encode())
        self._what = f"restore channel {new_name!r}"
        self._losses = losses
        self._replicas = RestoredReplicas(backup, self.partitions, losses)
        self.topic = self.partitions[0]
        self.sources: list[Fold] = []
        self.missing: list[tuple[int, BroadcastCopy]] = []

    async def prepare(self, ages: AgeLimits) -> bool:
        """Set ``topic``. Return False if an earlier run has restored it, with the same messages.

        Raises:
            AlreadyExists: another channel has the name, or this one has other messages.
            Corrupt: the backup lacks something of it.
        """
        await self._load_sources()
        await self._replicas.load(self._env.runtime.now_us() // 1000)
        self.topic = await self._topic(ages)
        if await self._is_there(self.topic, ages):
            return False
        await self._homes()
        return True

    async def has_appeared(self, ages: AgeLimits) -> bool:
        """Return whether the last request of a killed run has taken effect since ``prepare``."""
        record = (await self._records.load(VCHANNELS.key(self._name))).record
        is_own = record is not None and record.request == self._request
        return is_own and await self._is_there(self.topic, ages)

    async def follows_other(self) -> bool:
        """Return whether the last channel under the new name was not this one's original."""
        last = (await self._records.load(VCHANNELS.key(self._name))).record
        return last is not None and last.vcid not in (await self.originals(0))[0]

    async def add_rest(self, fold: Fold, vcid: int) -> list[str]:
        """Restore what needs the messages, and return the names of the groups."""
        await self._replicas.copy(self._env, vcid)
        rules.finish_growth(fold, range(vcid, vcid + self.topic.partitions))
        if self._name != self.partitions[0].name:
            self._warn_of_shared_letters(fold, vcid)
        homes, _ = await self._backup.homes()
        return await self._restore_groups(homes, fold, vcid, await self._backup.decided())

    def _warn_of_shared_letters(self, fold: Fold, vcid: int) -> None:
        for key in fold.queues.keys_of(vcid):
            target = fold.queues[key].settings.dead_letters
            if target not in ("", NO_CHANNEL, self._name + DEFAULT_SUFFIX):
                _log.warning(
                    "queue %r of %r sends its dead letters to %r, as its original does: "
                    "`woodpecker subscription alter --dead-letters` changes that",
                    key[1], self._name, target,
                )  # fmt: skip

    def last_request(self, pchannel: str, vcid: int) -> FinishRestore:
        """Return the request that makes the topic appear."""
        topic = self.topic
        return FinishRestore(
            name=topic.name,
            request=self._request,
            vcid=vcid,
            pchannel=pchannel,
            partitions=topic.partitions,
            attributes=topic.attributes,
            retention_age_s=topic.retention_age_s,
            own_log=topic.own_log,
            covered=topic.covered,
            first_partitions=topic.first_partitions,
            single_subscriptions=topic.single_subscriptions,
        )

    def result(self, fold: Fold, first: int, groups: Sequence[str]) -> RestoredChannel:
        """Describe what the topic has in the new log."""
        vcids = range(first, first + self.topic.partitions)
        slices = [slice_ for vcid in vcids for slice_ in fold.archives.of(vcid).slices]
        keys = (
            key
            for table in (fold.subscriptions, fold.queues)
            for v in vcids
            for key in table.keys_of(v)
        )
        # A slice can begin with messages that were trimmed.
        counts = (
            min(
                sum(slice_.messages for slice_ in fold.archives.of(vcid).slices),
                fold.offsets[vcid].next - fold.offsets[vcid].start,
            )
            for vcid in vcids
        )
        return RestoredChannel(
            partitions=len(vcids),
            messages=sum(counts),
            bytes=sum(slice_.content_bytes for slice_ in slices),
            groups=tuple(groups),
            subscriptions=tuple(sorted({name for _, name in keys})),
            replicas=tuple(sorted({replica.record.name for replica in self._replicas.found})),
        )

    async def originals(self, first: int) -> dict[int, dict[int, int]]:
        """Return whose positions each partition accepts, and up to which seq [C802]."""
        holders = [self._backup.holder(partition) for partition in self.partitions]
        histories = {holder: await self._backup.history(holder) for holder in sorted(set(holders))}
        return {
            first + index: histories[holders[index]].originals_of(old.vcid)
            | {old.vcid: self.sources[index].next_seq}
            for index, old in enumerate(self.partitions)
        }

    async def _load_sources(self) -> None:
        for pchannel in sorted({self._backup.holder(partition) for partition in self.partitions}):
            self._losses.check_whole(self._backup.contents, log_of(pchannel))
        self._losses.check_moment(self._backup.contents)
        for partition in self.partitions:
            self.sources.append(await self._backup.fold(self._backup.holder(partition)))
            if partition.vcid not in self.sources[-1].vchannels:
                raise NotFound(
                    f"channel {partition.name!r} was deleted during the backup: use an older one"
                )
        folds = {
            partition.vcid: fold
            for partition, fold in zip(self.partitions, self.sources, strict=True)
        }
        self.missing = rules.missing_copies(self._backup.unfinished_broadcasts(), folds)

    async def _is_there(self, wanted: VchannelRecord, ages: AgeLimits) -> bool:
        """Return whether an earlier run has restored the topic. Raises: AlreadyExists."""
        record = (await self._records.load(VCHANNELS.key(self._name))).record
        if record is None or record.state in (Life.DELETED, Life.DELETING):
            return False
        if record.request != self._request:
            raise await self._refusal(record, "")
        finish = FinishRestore(
            name=record.name,
            request=record.request,
            vcid=record.vcid,
            pchannel=record.pchannel,
            partitions=record.partitions,
        )
        try:
            topic = await ask_coordinator(self._service, finish, self._what, changes=True)
        except NotFound:
            # The earlier run had given up before the service adopted its log.
            return False
        partitions = await Mirrors(self._service).partitions(topic)
        changes = comparing.Changes("channel", self._name, ages)
        if difference := await self._difference(record, wanted, partitions, changes):
            raise await self._refusal(record, difference)
        changes.warn()
        return True

    async def _difference(
        self,
        found: VchannelRecord,
        wanted: VchannelRecord,
        partitions: Sequence[Channel],
        changes: comparing.Changes,
    ) -> str:
        """Compare the topic that an earlier run has restored with what this one would make."""
        if text := changes.age_difference(found.retention_age_s, wanted.retention_age_s):
            return text
        if found.partitions != wanted.partitions:
            return "has more partitions than in the backup"
        if dict(found.attributes) != dict(wanted.attributes):
            changes.note("settings")
        mirrors = Mirrors(self._service)
        states = await mirrors.describe(partitions)
        ends = [
            source.offsets.get(partition.vcid)
            for partition, source in zip(self.partitions, self.sources, strict=True)
        ]
        added = Counter(vcid for vcid, _ in self.missing)
        if len(states) != len(ends) or any(
            end is not None
            and (state.end != end.next + added[partition.vcid] or state.start > end.start)
            for partition, state, end in zip(self.partitions, states, ends, strict=True)
        ):
            return "has been written to or trimmed since it was restored"
        fold = rules.fold_after(self.sources, OLDEST_SERVED, len(self.missing))
        self.add_partitions(fold, found.vcid)
        homes, decided = await self._homes()
        now = {old.vcid: state for old, state in zip(self.partitions, states, strict=True)}
        for home in homes:
            groups = rules.offsets_of_groups(home, now, decided, is_mirror=bool(fold.mirrors))
            for name, offsets in groups:
                saved = {
                    now[v].vcid: min(offset.offset, now[v].end) for v, offset in offsets.items()
                }
                if not saved.items() <= (await mirrors.group(name, partitions)).offsets.items():
                    changes.note(f"offsets of group {name!r}")
        return await comparing.partitions_difference(self._client, partitions, fold, changes)

    async def _refusal(self, found: VchannelRecord, difference: str) -> AlreadyExists:
        """Return the error for a channel that is in the way."""
        old, count, newer = self.partitions[0], None, 0
        is_same = found.request == self._request or (found.vcid, found.request) == (
            old.vcid,
            old.request,
        )
        with suppress(WoodpeckerError):
            names = [partition_name(found.name, at) for at in range(found.partitions)]
            located = await ask_coordinator(self._service, Locate(names=names), self._what)
            states = await Mirrors(self._service).describe(located.channels)
            count = sum(state.end - state.start for state in states)
            saved = (
                max(0, min(state.end, source.offsets[partition.vcid].next) - state.start)
                for state, partition, source in zip(
                    states, self.partitions, self.sources, strict=False
                )
                if partition.vcid in source.offsets
            )
            newer = count - sum(saved) if is_same else 0
        if not is_same:
            difference = "is not the one that this backup has"
        text = f"channel {self._name!r} exists" + (f", and {difference}" if difference else "")
        return AlreadyExists(f"{text}. {comparing.advice('channel', old.name, count, newer)}")

    async def _homes(self) -> tuple[list[Fold], set[rules.Txn]]:
        """Return the folds with the backup's groups, and the transactions that are to commit."""
        homes, lost = await self._backup.homes()
        self._losses.note("offsets of its groups and its last transactions may be missing", lost)
        return homes, await self._backup.decided()

    def _left_out(self) -> set[str]:
        """Name the subscriptions that holds replace, and with a new name also those of sinks."""
        if self.partitions[0].name == self._name:
            return self._replicas.replaced
        return self._replicas.replaced | {
            name
            for partition, source in zip(self.partitions, self.sources, strict=True)
            for _, name in source.subscriptions.keys_of(partition.vcid)
            if table_of(name) is not None
        }

    async def _topic(self, ages: AgeLimits) -> VchannelRecord:
        """Return the record of the topic with the name and the settings that it will have."""
        old = self.partitions[0]
        attributes, age_s = repaired(old.attributes, old.retention_age_s)
        if old.name != self._name:
            # No copier knows the new name.
            attributes = tuple(
                attribute for attribute in attributes if not attribute[0].startswith(MIRROR_PREFIX)
            )
        if default_retention.inherited_ms(attributes) is not None:
            defaults = (await self._records.load(TOPIC_DEFAULTS)).record
            default_ms = None if defaults is None else defaults.retention_ms
            attributes, age_s = default_retention.following(
                attributes, default_retention.FOREVER if default_ms is None else default_ms
            )
        left_out = self._left_out()
        topic = replace(
            old,
            name=self._name,
            attributes=attributes,
            retention_age_s=age_s,
            single_subscriptions=tuple(
                name for name in old.single_subscriptions if name not in left_out
            ),
        )
        spans = map(
            span_of, self.sources, (partition.vcid for partition in self.partitions), strict=False
        )
        return ages.of_topic(topic, filter(None, spans))

    def add_partitions(self, fold: Fold, first: int) -> None:
        """Add the partitions to the fold of the new log, still without messages."""
        left_out = self._left_out()
        for index, (old, source) in enumerate(zip(self.partitions, self.sources, strict=True)):
            rules.add_partition(
                fold, self.topic, first + index, index, source, old.vcid, without=left_out
            )
            holders = (x.key for x in self._replicas.found)
            rules.add_holds(fold, first + index, index, source, old.vcid, holders)

    async def _restore_groups(
        self, homes: Sequence[Fold], fold: Fold, first: int, decided: Container[rules.Txn]
    ) -> list[str]:
        """Give the groups their places before any of their members can find the topic."""
        old = self.partitions[0]
        new = {partition.vcid: first + index for index, partition in enumerate(self.partitions)}
        requests: list[RestoreGroup | RestoreShareGroup] = []
        for home in homes:
            requests += [
                RestoreGroup(
                    pchannel="",
                    group=name,
                    vcids=[new[vcid] for vcid in offsets],
                    # A backup without a cut may have a commit, but not its messages [C46].
                    offsets=[
                        min(offset.offset, fold.offsets[new[vcid]].next)
                        for vcid, offset in offsets.items()
                    ],
                    metadata=[offset.metadata for offset in offsets.values()],
                    owner=home.group_owners.get(name, ""),
                )
                for name, offsets in rules.offsets_of_groups(
                    home, new, decided, is_mirror=first in fold.mirrors
                )
            ]
            requests += [
                RestoreShareGroup(
                    pchannel="",
                    group=name,
                    topic=self._name,
                    first_vcid=first,
                    partitions=known.partitions,
                    applied=tuple(known.applied.items()),
                    settings=tuple(group.settings.items()),
                    owner=home.group_owners.get(name, ""),
                )
                for name, group in home.share_groups.items()
                if (known := group.topics.get(old.name)) and known.vcid == old.vcid
            ]
        count = await find_homes(self._records) if requests else 0

        async def send(request: RestoreGroup | RestoreShareGroup) -> None:
            home, what = f"p{home_of(request.group, count)}", f"restore group {request.group!r}"
            try:
                await ask_owner(
                    self._service, home, replace(request, pchannel=home), what, changes=True
                )
            except InvalidRequest as error:
                self._losses.note("a group cannot continue where it was", [error])

        await in_pool(send, requests, GROUPS_AT_ONCE)
        return sorted(request.group for request in requests)
