"""Asks the coordinator for one node's leases, and moves the snapshots that they cover."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from functools import partial

from woodpecker.errors import Conflict, WoodpeckerError
from woodpecker.log.handle import environment_of, snapshot_log_of
from woodpecker.log.objects import LogObjects
from woodpecker.log.replicas.guests import note_guest
from woodpecker.log.replicas.part_store import LogPartStore, PartStore
from woodpecker.log.replicas.transfer import Draft, Fetched, Transfer
from woodpecker.log.rules import snapshot_parts
from woodpecker.log.rules.disk_space import snapshot_kind
from woodpecker.log.rules.guests import Guest, GuestSnapshot
from woodpecker.log.rules.snapshot_parts import Contents, Form
from woodpecker.log.upkeep import holds
from woodpecker.streaming.adoption import hand_over
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.replicas.member_part_store import MemberPartStore
from woodpecker.streaming.client.replicas.options import ReplicaOptions
from woodpecker.streaming.client.replicas.progress import SnapshotPositions
from woodpecker.streaming.client.replicas.reports import PARTING_S, node_name
from woodpecker.streaming.core.replicas.adoption import owner_of
from woodpecker.streaming.core.replicas.copies import followed_name
from woodpecker.streaming.core.replicas.garbage import FolderSweep, garbage
from woodpecker.streaming.core.replicas.names import part_name
from woodpecker.streaming.core.replicas.records import (
    ADOPTED,
    FILES,
    STREAM,
    WHOLE,
    SnapshotFolder,
    SnapshotHead,
    SnapshotObject,
)
from woodpecker.streaming.core.replicas.rules import clipped
from woodpecker.streaming.requests import Request
from woodpecker.streaming.requests.adoption import AdoptSnapshots
from woodpecker.streaming.requests.replicas import (
    GRANTED,
    AbortSave,
    BeginLoad,
    BeginSave,
    DescribeReplicas,
    EndLoad,
    FinishSave,
    LoadBegun,
    RegisterReplica,
    ReplicaRef,
    ReportDamage,
    SaveBegun,
    SaveEnded,
)

_FORMS: dict[str, Form] = {STREAM: "stream", FILES: "files", ADOPTED: "parts"}

_log = logging.getLogger("woodpecker.replica")


class Snapshots:
    """The snapshots of one name, as one open replica sees them. Its calls can raise Unavailable.

    Attributes:
        loading: the name for which it has a loader's lease, or "", and the snapshot's number, or 0.
        saving: its saver's lease.
        passed_over: the tokens of the snapshots that it has failed to load.
    """

    def __init__(
        self, env: Environment, layout: Layout, name: str, options: ReplicaOptions, what: str
    ) -> None:
        first = layout.first
        self.ref = ReplicaRef(
            channel=first.name, name=name, vcid=first.vcid, is_whole=layout.is_whole
        )
        self.session = env.runtime.token()
        self.transfer = Transfer(env.runtime, options.folder)
        self.loading = "", 0
        self.saving: SaveBegun | None = None
        self.passed_over: set[str] = set()
        self._env = env
        self._layout = layout
        self._options = options
        self._log = options.snapshots
        self._what = what
        self._followed = f"{first.name}:0" if layout.is_first_alone else first.name

    async def _ask[Reply](self, request: Request[Reply], *, changes: bool = False) -> Reply:
        return await ask_coordinator(self._env, request, self._what, changes=changes)

    def _part_store(self, name: str, folder: SnapshotFolder) -> PartStore:
        # A log in another store may have been restored under another name.
        if (log := self._log) is not None and (folder.store or self._is_own(folder)):
            env, run = environment_of(log), self._options.run
            kind = snapshot_kind(frees_messages=self._options.trim and not folder.store)
            return LogPartStore(env, log.name, log.log_id, folder.prefix, run, kind=kind)
        ref = self.ref
        return MemberPartStore(
            self._env, channel=ref.channel, vcid=ref.vcid, replica=name, is_whole=ref.is_whole,
            prefix=folder.prefix, log=folder.log,
        )  # fmt: skip

    def _is_own(self, folder: SnapshotFolder) -> bool:
        """Whether a folder is known to be in ``snapshots=``, and not in a copy or a namesake."""
        log = self._log
        return (
            log is not None
            and folder.log == log.name
            and folder.store in ("", clipped(environment_of(log).url))
        )

    # --- loading ---

    async def adopt(self, name: str, created_tick: int) -> None:
        """Hand the service what 0.6.0 has stored for a name in ``snapshots=``, if anything."""
        if (log := self._log) is None:
            return
        layout = self._layout
        channel, number = layout.first.topic or layout.first.name, layout.first_number
        owner = owner_of(name, channel, WHOLE if layout.is_whole else number, created_tick)
        blank = AdoptSnapshots(
            replica=replace(self.ref, name=name), old_name=name,
            log=log.name, log_id=log.log_id, store=environment_of(log).url,
        )  # fmt: skip
        ask = partial(self._ask, changes=True)
        await hand_over(snapshot_log_of(log), owner, blank, ask, self._options.run)

    async def begin_load(
        self, name: str, skip: Sequence[int], until_us: int, until: SnapshotPositions
    ) -> LoadBegun:
        """Find the newest snapshot of a name that fits, and hold it and all later messages."""
        if self.loading[0] != name:
            await self.end_load()
        ref = replace(self.ref, name=name)
        request = BeginLoad(
            replica=ref, session=self.session, skip=skip, until_us=until_us, until=until,
            node=node_name(self._env), connection=self._env.routing.identify(self.session),
        )  # fmt: skip
        begun = await self._ask(request)
        self.loading = name, begun.head.number if begun.head else 0
        return begun

    async def end_load(self) -> None:
        """Give up the loader's lease. If that fails, it expires."""
        (name, _), self.loading = self.loading, ("", 0)
        if name:
            await self._part_with(
                EndLoad(replica=replace(self.ref, name=name), session=self.session)
            )

    def why_unreadable(self, head: SnapshotHead) -> str | None:
        """Return why this node cannot fetch a snapshot, or None if it can try."""
        if head.form not in _FORMS:
            return "was saved by a newer version of Woodpecker"
        if (folder := head.folder).store and self._log is None:
            return f"is in the log {folder.log!r} of {folder.store}, so pass that log as snapshots="
        return None

    def fetch(
        self, head: SnapshotHead, named: str, *, streams: bool
    ) -> AbstractAsyncContextManager[Fetched]:
        """Download a snapshot. See ``Transfer.fetch``."""
        part_store = self._part_store(head.replica, head.folder)
        return self.transfer.fetch(part_store, _contents(head), named, streams=streams)

    async def report_damage(self, head: SnapshotHead, problem: str) -> None:
        """Have the next save replace a snapshot, if this user may."""
        if not head.folder.store or self._is_own(head.folder):
            ref = replace(self.ref, name=head.replica)
            await self._part_with(
                ReportDamage(replica=ref, number=head.number, token=head.token, problem=problem)
            )

    async def _part_with[Reply](self, request: Request[Reply]) -> Reply | None:
        """Send a request whose loss only delays something, and do not wait long for the reply."""
        with suppress(TimeoutError, WoodpeckerError):
            async with asyncio.timeout(PARTING_S):
                return await self._ask(request)
        return None

    # --- saving ---

    async def register(self) -> None:
        """Have the channel keep its messages for this name. Raises: InvalidRequest."""
        await self._ask(RegisterReplica(replica=self.ref, keep=self._options.keep))

    async def begin_save(self, known: int, applied: SnapshotPositions) -> SaveBegun:
        """Ask for the saver's lease. The arguments are those of ``BeginSave``."""
        request = BeginSave(
            replica=self.ref, session=self.session, node=node_name(self._env),
            keep=self._options.keep, known=known, applied=applied,
        )  # fmt: skip
        if (log := self._log) is not None:
            store = environment_of(log).url
            request = replace(request, log=log.name, log_id=log.log_id, store=store)
        begun = await self._ask(request)
        self.saving = begun if begun.outcome == GRANTED else None
        return begun

    def lose_save(self, number: int) -> None:
        """Stop uploading, because the service will not list this save."""
        if self.saving is not None and self.saving.number == number:
            self.saving = None

    async def store(
        self, lease: SaveBegun, draft: Draft, saved: SnapshotPositions, count: int
    ) -> SaveEnded:
        """Upload a snapshot, and ask the service to list it. Raises: Conflict: the lease has ended."""

        def name_of(counter: int) -> str:
            if self.saving is not lease:
                raise Conflict(f"{self._what}: its lease ended during the upload; try again")
            return part_name(lease.number, lease.token, counter)

        is_usable = lease.base is not None and lease.base.form in _FORMS
        base = _contents(lease.base) if lease.base and is_usable else None
        if lease.folder.store:
            await self._options.run(self._note_guest(lease.folder, None))
        contents = await draft.upload(self._part_store(self.ref.name, lease.folder), name_of, base)
        objects = [
            SnapshotObject(name=o.name, size=o.size_bytes, digest=o.digest)
            for o in contents.objects
        ]
        request = FinishSave(
            replica=self.ref, number=lease.number, token=lease.token, positions=saved,
            messages=count, size=contents.size_bytes, form=contents.form,
            objects=objects, root=contents.root,
        )  # fmt: skip
        ended = await self._ask(request, changes=True)
        self.saving = None
        await self._sweep(ended.sweeps)
        return ended

    async def abort_save(self) -> None:
        """Give up the saver's lease, if it has one. If that fails, the lease expires."""
        lease, self.saving = self.saving, None
        if lease is not None:
            request = AbortSave(replica=self.ref, number=lease.number, token=lease.token)
            if (ended := await self._part_with(request)) is not None:
                await self._sweep(ended.sweeps)

    async def _sweep(self, sweeps: Sequence[FolderSweep]) -> None:
        """Delete the garbage in a log that the service cannot reach. The next save does so again."""
        try:
            for sweep in sweeps:
                if self._is_own(sweep.folder):
                    listed = await self._listed_in(sweep.folder)
                    await self._options.run(self._note_guest(sweep.folder, listed))
                    await self._options.run(self._delete_garbage(sweep))
        except WoodpeckerError as error:
            _log.warning("%s could not delete its old snapshots: %s", self._what, error)

    async def _listed_in(self, folder: SnapshotFolder) -> tuple[GuestSnapshot, ...]:
        found = await self._ask(DescribeReplicas(channel=self.ref.channel))
        return tuple(
            GuestSnapshot(number=info.number, size_bytes=info.size, saved_ms=info.saved_ms)
            for replica in found.replicas
            if (replica.name, followed_name(replica.channel, replica.partition))
            == (self.ref.name, self._followed)
            for info in replica.snapshots
            if (info.log, info.store) == (folder.log, folder.store)
        )

    async def _note_guest(
        self, folder: SnapshotFolder, listed: tuple[GuestSnapshot, ...] | None
    ) -> None:
        """Tell a log of another store whose snapshots it has [C1073]. None leaves a known list."""
        assert self._log is not None
        env = environment_of(self._log)
        guest = Guest(
            replica=self.ref.name, channel=self._followed, log=folder.log, prefix=folder.prefix,
            is_whole=self.ref.is_whole, snapshots=listed or (),
        )  # fmt: skip
        manifest = await env.catalog.read(self._log.name, log_id=self._log.log_id)
        await note_guest(env, manifest, guest, replaces=listed is not None)

    async def _delete_garbage(self, sweep: FolderSweep) -> None:
        assert self._log is not None
        env, log_id = environment_of(self._log), self._log.log_id
        objects = LogObjects(env, self._log.name, log_id)
        doomed = garbage(sweep, (obj.name for obj in await objects.list(sweep.folder.prefix)))
        if doomed and not await holds.is_held(env, log_id):
            await objects.delete(*doomed)


def _contents(head: SnapshotHead) -> Contents:
    objects = tuple(
        snapshot_parts.SnapshotObject(name=obj.name, size_bytes=obj.size, digest=obj.digest)
        for obj in head.objects
    )
    return Contents(form=_FORMS[head.form], root=head.root, size_bytes=head.size, objects=objects)
