"""Chooses the snapshots of channels' replicas for a backup, and checks their copies.

[C852] The records were read under the backup's holds and before its cut. So their snapshots are
not ahead of the cut, and neither garbage collection nor a trim has passed them.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from woodpecker.app.replica_checks import cannot_start, unrecorded
from woodpecker.app.stored_replicas import (
    HiddenLogReader,
    Parts,
    StoredReplica,
    damaged,
    head_name_of,
    records_in,
    with_heads,
)
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.export.export import Start
from woodpecker.log.formats.block import Buffer
from woodpecker.log.formats.records import Cursor, digest_of
from woodpecker.log.metadata.cursors import StoredCursor
from woodpecker.streaming.codec.replicas import encode_replica
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.copies import (
    is_old,
    newest_heads,
    replica_text,
    too_old,
    with_only,
)
from woodpecker.streaming.core.replicas.fitting import Channels
from woodpecker.streaming.core.replicas.records import ReplicaRecord, SnapshotHead
from woodpecker.tools.backup.problems import as_one

LOGS_AT_ONCE = 16

_log = logging.getLogger("woodpecker.backup")


def in_other_store(head: SnapshotHead) -> str:
    """Say why a backup lacks the parts of a snapshot."""
    where = f"log {head.folder.log!r} of {head.folder.store}"
    return f"snapshot {head.number} is in {where}, and a backup copies no other store"


class ReplicaCopies:
    """The replicas of one backup.

    Args:
        channels: as at the cut, once ``choose`` is called.
        starts: by the name of each hidden log, what the backup has read of it.

    Attributes:
        short_logs: the hidden logs of the channels for which ``problems`` has found one.
    """

    def __init__(self, env: Environment, channels: Channels, starts: Mapping[str, Start]) -> None:
        self.short_logs: list[str] = []
        self._env = env
        self._channels = channels
        self._starts = starts
        self._problems: list[WoodpeckerError] = []
        self._hidden: dict[str, HiddenLogReader] = {}
        self._replicas: dict[str, list[StoredReplica]] = {}  # by hidden log
        self._planned: dict[tuple[str, str], ReplicaRecord] = {}  # by hidden log and id
        self._unfiltered: set[str] = set()  # hidden logs from which a repair may need everything
        # The following are by the log that has the objects.
        self._heads = defaultdict[str, list[tuple[str, SnapshotHead]]](list)
        self._folders = defaultdict[str, set[str]](set)
        self._needed = defaultdict[str, set[str]](set)
        self._faults: dict[tuple[str, str], str] = {}  # by hidden log and head, once it is checked

    async def choose(self) -> None:
        """Read the heads, and decide which objects the copies get."""
        await in_pool(self._choose_of, sorted(self._starts), LOGS_AT_ONCE)

    async def _choose_of(self, name: str) -> None:
        channel = self._channels.topics[names.vcid_of(name) or 0].name
        hidden = self._hidden[name] = HiddenLogReader(self._env, self._starts[name].manifest)
        try:
            planned = records_in(self._starts[name].cursors)
            newest, later = newest_heads(await hidden.object_names()), await hidden.records()
            replicas = await self._at_cut(hidden, channel, planned, later)
        except WoodpeckerError as error:
            self._problems.append(as_one(f"the replicas of {channel!r} cannot be checked", [error]))
            self._unfiltered.add(name)
            return
        self._replicas[name] = replicas
        self._planned |= {(name, record.id): record for record in planned}
        old = [
            too_old(replica_text(channel, x.name, x.partition)) for x in later if is_old(x, newest)
        ]
        self._problems += old
        if old or self._channels.holders(channel) - {replica.key for replica in replicas}:
            self._unfiltered.add(name)
        for replica in replicas:
            self._note(name, replica)

    async def _at_cut(
        self,
        hidden: HiddenLogReader,
        channel: str,
        planned: Iterable[ReplicaRecord],
        later: Iterable[ReplicaRecord],
    ) -> list[StoredReplica]:
        """Return the replicas that exist at the cut, without snapshots that are ahead of it [C1201]."""
        holders, living = (
            self._channels.holders(channel),
            {x.id for x in later if not x.is_deleting},
        )
        # The holds say whether one that was created or deleted since the plan is in the backup.
        records = {(x.name, x.partition): x for x in later if (x.name, x.partition) in holders}
        records |= {
            (x.name, x.partition): x
            for x in planned
            if x.id in living or (x.name, x.partition) in holders
        }
        replicas = []
        for record in records.values():
            found = await with_heads(hidden.read, channel, record)
            followed = self._channels.followed(channel, record.partition)
            heads = [head for head in found.heads if not followed.ends_before(head.positions)]
            if followed.partitions:
                replicas.append(replace(found, record=with_only(record, heads), heads=heads))
        return replicas

    def _note(self, hidden: str, replica: StoredReplica) -> None:
        self._folders[hidden].add(names.OBJECT_PREFIX)
        for folder in replica.record.folders:
            # The folders of 0.6.0 keep their heads, which the list does not name.
            is_current = folder.prefix.startswith(names.OBJECT_PREFIX)
            if is_current and not folder.store and hidden not in self._unfiltered:
                self._folders[folder.log].add(folder.prefix)
        for head in replica.heads:
            self._needed[hidden].add(head_name_of(head))
            if not head.folder.store:
                log = head.folder.log or hidden
                self._heads[log].append((hidden, head))
                self._needed[log].update(head.folder.prefix + obj.name for obj in head.objects)

    def start_of(self, name: str, start: Start) -> Start:
        """Return a log's start with the records that its copy gets."""
        if name not in self._replicas:
            return start
        cursors = [
            StoredCursor(
                name=names.cursor_name(*replica.key),
                cursor=Cursor(position=0, data=encode_replica(replica.record)),
                version=None,
            )
            for replica in self._replicas[name]
        ]
        return replace(start, cursors=sorted(cursors, key=lambda stored: stored.name))

    def filter_of(self, name: str) -> Callable[[str], bool]:
        """Return what tells whether an object belongs in a log's copy. Garbage and uploads do not."""
        folders, needed = self._folders.get(name, set()), self._needed.get(name, set())
        if name in self._unfiltered:
            return lambda _: True
        if name in self._starts:
            return needed.__contains__
        return lambda obj: obj in needed or f"{obj.rpartition('/')[0]}/" not in folders

    async def check(self, name: str, digests: Mapping[str, str]) -> None:
        """Compare the snapshots in a log that is still held with the objects of its copy."""
        for hidden, head in self._heads.get(name, ()):
            key = hidden, head_name_of(head)
            self._faults[key] = self._faults.get(key) or await self._fault(hidden, head, digests)
        for replica in self._replicas.get(name, ()):
            for head in replica.heads:
                if head_name_of(head) not in digests:
                    self._faults[name, head_name_of(head)] = damaged(
                        head.number, "its head is gone"
                    )

    async def _fault(self, hidden: str, head: SnapshotHead, digests: Mapping[str, str]) -> str:
        for obj in head.objects:
            if (name := head.folder.prefix + obj.name) not in digests:
                return damaged(head.number, f"object {name} is missing")
            if obj.digest not in ("", digests[name]):
                return damaged(head.number, f"object {name} fails its checksum")
        if all(obj.digest for obj in head.objects):
            return ""

        async def read(log: str, name: str) -> Buffer:
            if digest_of(data := await self._hidden[hidden].read(log, name)) != digests[name]:
                raise Corrupt(f"object {name} has changed", where=name)
            return data

        # The digest of a snapshot of 0.6.0 spans all its parts, so they are read once more.
        return await Parts(self._env.runtime, read).fault(head)

    async def problems(self) -> list[WoodpeckerError]:
        """Return what the backup lacks once all logs are copied, and warn of the rest [C1074]."""
        problems, elsewhere = [*self._problems], dict[tuple[str, str], StoredReplica]()
        for vcid, topic in self._channels.topics.items():
            replicas = self._replicas.get(hidden := names.hidden_log(vcid), [])
            if hidden in self._replicas or hidden not in self._starts:
                problems += unrecorded(self._channels, topic.name, {x.key for x in replicas})
            for replica in replicas:
                problems += (found := await self._problems_of(hidden, replica))
                if found and hidden not in self.short_logs:
                    self.short_logs.append(hidden)
                for head in replica.heads:
                    if head.folder.store:
                        elsewhere.setdefault((head.folder.log, head.folder.store), replica)
        for (log, store), replica in elsewhere.items():
            _log.warning("back up log %r of %s too: it has snapshots of %s", log, store, replica)
        return problems

    async def _problems_of(self, hidden: str, replica: StoredReplica) -> list[Corrupt]:
        followed = self._channels.followed(replica.channel, replica.record.partition)
        faults, lacks_log, is_usable = [*replica.faults], False, False
        for head in replica.heads:
            fault = self._faults.get((hidden, head_name_of(head)))
            if fault is None and head.objects and not head.folder.store:
                log, lacks_log = head.folder.log or hidden, True
                fault = f"snapshot {head.number} is in log {log!r}, which the backup lacks"
            elif not fault and head.folder.store and followed.is_trimmed:
                fault = in_other_store(head)
            faults += [fault] if fault else []
            is_usable |= not fault and followed.continues(head.positions)
        if is_usable or not (followed.is_trimmed or lacks_log):
            for fault in faults:
                _log.warning("%s can start from the backup, but %s", replica, fault)
            return []
        if not followed.is_trimmed:
            return [Corrupt(f"{replica} has no snapshot: {'; '.join(faults)}", where=hidden)]
        error = cannot_start(replica, faults)
        if faults or not await self._has_none_in_store(hidden, replica):
            return [error]
        _log.warning("the backup lacks nothing that the store had, but %s", error)
        return []

    async def _has_none_in_store(self, hidden: str, replica: StoredReplica) -> bool:
        """Whether a replica had no snapshot yet, or forced trims had passed them all [C885]."""
        planned = self._planned.get((hidden, replica.record.id))
        if planned is None or not planned.snapshots:
            return True
        followed = self._channels.followed(replica.channel, replica.record.partition)
        passed = [head for head in replica.heads if followed.has_passed(head.positions)]
        # Without a hold, a later snapshot may have allowed those trims.
        now = [x.snapshots for x in await self._hidden[hidden].records() if x.id == planned.id]
        return len(passed) == len(planned.snapshots) and now in ([], [planned.snapshots])
