"""``woodpecker cluster mode`` chooses where new messages are written first."""

import asyncio
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.cluster import stream_nodes
from woodpecker.cli.cluster.audit import is_audited, note
from woodpecker.cli.cluster.snapshot import Cluster, look, manifests_of, take
from woodpecker.cli.cluster.status import log_parts, promise_of
from woodpecker.cli.common.output import counted, warn
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.rules.ids import Kind

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.core.records import PchannelRecord

AT_ONCE = 4  # logs that roll at a time: each is a short pause of its channels
JOURNALS = 3
LOOK_MS = 500.0
MODE_TIMEOUT_MS = 60_000.0


class Mode(StrEnum):
    """Where new messages are written first: to the store, or to a quorum of journals.

    PINNED stands for the mode that each pinned log was created for.
    """

    OBJECT = "object"
    QUORUM = "quorum"
    PINNED = "pinned"


def mode(
    ctx: typer.Context,
    wanted: Annotated[
        Mode, typer.Argument(metavar="object|quorum|pinned", help="The mode for new messages.")
    ],
    yes: Annotated[
        bool, typer.Option("--yes", help="Switch to quorum even if two members share a machine.")
    ] = False,
    also_pinned: Annotated[
        bool, typer.Option("--all", help="Also switch the channels that were created with a mode.")
    ] = False,
) -> None:
    """Choose whether new messages are first written to the bucket or to members' disks.

    Mode quorum has lower latency. Its messages depend on the disks of three members until they
    reach the bucket, which takes minutes. It is safe to repeat this command.

    Channels that were created with a mode keep it. After --all or a restore without journals,
    `pinned` returns them to it, and changes no other channel.
    """
    from woodpecker.streaming.core.channels.modes import MODES

    session: Session = ctx.obj
    if wanted is Mode.PINNED and also_pinned:
        raise InvalidRequest("`pinned` changes only channels that have a mode: leave out --all")

    async def work(client: Client) -> tuple[str, str]:
        cluster = await look(session, client)
        if not cluster.pchannels:
            raise NotFound("no service has run on this store: start one with `woodpecker up`")
        if wanted is Mode.PINNED:
            by_pin = _pins(client, cluster)
        else:
            by_pin = dict.fromkeys(("", *MODES) if also_pinned else ("",), _kind(client, wanted))
            if also_pinned and wanted is Mode.OBJECT:
                # In a directory the others get mode file, which these logs have no need of.
                by_pin[Kind.OBJECT] = Kind.OBJECT
            if kept := sum(pchannel.mode not in by_pin for pchannel in cluster.pchannels):
                warn(f"channels that were created with a mode keep it, in {counted(kept, 'log')}")
        try:
            if Kind.QUORUM in by_pin.values():
                check_journals(cluster, is_sure=yes)
        except InvalidRequest:
            if others := {pin: kind for pin, kind in by_pin.items() if kind is not Kind.QUORUM}:
                await _switch_all(session, client, cluster, others)
            raise
        await _switch_all(session, client, cluster, by_pin)
        return await _outcome(session, client, wanted)

    said, text = session.with_client(work)
    session.report({"mode": wanted, "promise": said}, text)


async def _outcome(session: Session, client: Client, wanted: Mode) -> tuple[str, str]:
    """Return the weakest promise of all logs, switched or not, and the line that reports it."""
    cluster = await look(session, client)
    manifests = await manifests_of(client, [record.log for record in cluster.pchannels])
    kinds = {kind for part in log_parts(cluster, manifests, None) for kind in part.kinds}
    said = promise_of(client, cluster, kinds)
    is_file = wanted is Mode.OBJECT and _kind(client, wanted) is Kind.FILE
    text = f"mode {wanted}{' (which is mode file in a directory)' if is_file else ''}: {said}"
    if len(kinds) > 1:
        text += "\nThat is the weakest guarantee of all logs. `woodpecker status` lists each mode."
    return said, text


def _pins(client: Client, cluster: Cluster) -> dict[str, Kind]:
    """The pins whose modes this store can have. Raises: InvalidRequest: there are none."""
    kinds = {pchannel.mode: Kind(pchannel.mode) for pchannel in cluster.pchannels if pchannel.mode}
    if not kinds:
        raise InvalidRequest("no channel was created with a mode: give object or quorum")
    try:
        if Kind.FILE in kinds.values():
            client.environment.adapters.check_kind(Kind.FILE, "")
    except InvalidRequest as error:
        kinds = {pin: kind for pin, kind in kinds.items() if kind is not Kind.FILE}
        if not kinds:
            raise
        warn(f"the channels that were created in mode file stay as they are: {error}")
    return kinds


def check_journals(cluster: Cluster, *, is_sure: bool) -> None:
    """Raises: InvalidRequest: fewer than three can be written, or two share a machine."""
    from woodpecker.server.findings.findings import share_a_machine

    count = len(cluster.writable)
    if count < JOURNALS <= len(cluster.answering):
        raise InvalidRequest(
            f"mode quorum needs {JOURNALS} journals that are not drained, but there are {count}: "
            "run `woodpecker node cancel-drain MEMBER`, or start another member with --dir"
        )
    if count < JOURNALS:
        raise InvalidRequest(
            f"mode quorum needs {JOURNALS} journals that respond, but there are {count}: "
            "start the members with --dir, or stay with mode object if you have only two "
            "machines"
        )
    if share_a_machine(cluster.writable, cluster.records) and not is_sure:
        raise InvalidRequest(
            "two journals share a machine, so losing it could lose both copies of a "
            "message: give --yes to switch anyway"
        )


def _kind(client: Client, wanted: Mode) -> Kind:
    """A directory has no objects to append to: there ``object`` means its files."""
    if wanted is Mode.QUORUM:
        return Kind.QUORUM
    env = client.environment
    return env.adapters.next_kind(Kind.FILE, "") if env.url.startswith("file:") else Kind.OBJECT


async def release_empty_logs(
    session: Session, client: Client, logs: Sequence[PchannelRecord]
) -> bool:
    """Switch these logs to mode object if all are pinned and have no partition. Raises: as ``_roll``.

    Returns: whether they were switched.
    """
    from woodpecker.streaming.core.channels.modes import RESUME

    if not all(log.mode for log in logs):
        return False
    state = (await take(session, client)).state
    statuses = {pchannel.pchannel: pchannel.status for pchannel in state.pchannels} if state else {}
    if not all((status := statuses.get(log.name)) and not status.vchannels for log in logs):
        return False
    await _switch(session, client, logs, {log.mode: _kind(client, Mode.OBJECT) for log in logs})
    warn(
        f"the journals are no longer used by {counted(len(logs), 'log')} without channels. Before "
        f"a channel can have mode quorum again, run `{RESUME}`"
    )
    return True


async def _switch_all(
    session: Session, client: Client, cluster: Cluster, by_pin: Mapping[str, Kind]
) -> None:
    """Switch the logs of ``cluster``, and any that appear meanwhile. Raises: as ``_roll``."""
    await _switch(session, client, cluster.pchannels, by_pin)
    # A log that was created meanwhile, by a split or for a new channel, may have the old mode.
    pchannels = await stream_nodes.pchannels(client)
    if len(pchannels) > len(cluster.pchannels):
        await _switch(session, client, pchannels, by_pin)


async def _switch(
    session: Session, client: Client, logs: Sequence[PchannelRecord], by_pin: Mapping[str, Kind]
) -> None:
    """Give each log the mode for its pin, if there is one. Raises: as ``_roll``."""
    kinds = {pchannel: by_pin[pchannel.mode] for pchannel in logs if pchannel.mode in by_pin}
    changes, has_trail = Counter[tuple[Kind, Kind]](), await is_audited(session, client)
    try:
        for record, kind in kinds.items():
            log = await client.open_log(record.log)
            before = (await client.environment.catalog.read(record.log)).options.mode
            if before is not kind:
                await log.alter(mode=str(kind))
                changes[before, kind] += 1
    finally:
        for (old, new), count in changes.items() if has_trail else ():
            await note(client, f"changed {counted(count, 'log')} from mode {old} to mode {new}")
    await _roll(session, client, kinds)


async def _roll(session: Session, client: Client, kinds: Mapping[PchannelRecord, Kind]) -> None:
    """Until no open segment is of another kind. Raises: Unavailable: some are left; repeat it."""
    from woodpecker.cli.common.stream_session import way_from_store, work_with_admin
    from woodpecker.errors import Unavailable

    by_log = {record.log: record.name for record in kinds}
    wanted = {record.log: kind for record, kind in kinds.items()}
    runtime = client.environment.runtime
    until_ms = runtime.monotonic_ms() + MODE_TIMEOUT_MS

    async def work(admin: AdminClient) -> None:
        shown = -1
        while True:
            left = [
                log
                for log, manifest in (await manifests_of(client, list(by_log))).items()
                if manifest.open_segment is not None
                and manifest.open_segment.kind is not wanted[log]
            ]
            if not left:
                modes = " or ".join(sorted(set(wanted.values())))
                print(
                    f"mode {modes} is used by {counted(len(by_log), 'pchannel')}", file=sys.stderr
                )
                return
            if runtime.monotonic_ms() > until_ms:
                raise Unavailable(
                    f"the old mode is still used by {counted(len(left), 'pchannel')}, such as "
                    f"{by_log[left[0]]}: repeat the command"
                )
            if len(left) != shown:
                shown = len(left)
                print(
                    f"the old mode is still used by {shown} of {counted(len(by_log), 'pchannel')}",
                    file=sys.stderr,
                )
            await _ask_to_roll(admin, [by_log[log] for log in left])
            await runtime.sleep_ms(LOOK_MS)

    await work_with_admin(*await way_from_store(client, session.access), work)


async def _ask_to_roll(admin: AdminClient, pchannels: Sequence[str]) -> None:
    """Asking again does no harm. Raises: Unavailable."""
    from woodpecker.streaming.requests import Roll

    gate = asyncio.Semaphore(AT_ONCE)

    async def ask(pchannel: str) -> None:
        async with gate:
            await admin.ask_owner(
                pchannel, Roll(pchannel=pchannel), f"change the mode of {pchannel}"
            )

    await asyncio.gather(*map(ask, pchannels))
