"""Joins a cluster by finding live processes and a free name. ``streaming/core/cluster/joining.py`` has the rules."""

import asyncio
import ipaddress
import logging
from contextlib import suppress
from pathlib import Path

from woodpecker import __version__
from woodpecker.app.client import cluster_of
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.security.credentials import parse_address
from woodpecker.errors import Conflict, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.formats import keys
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.metadata.proofs import is_written
from woodpecker.log.rules.membership import Sighting, looked
from woodpecker.streaming.codec.records import NODES
from woodpecker.streaming.coordinator.context import Refuses
from woodpecker.streaming.core.cluster.joining import (
    Answer,
    Manner,
    MemberPresence,
    free_name,
    obstacle,
    standing,
)
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import NodeRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.frames import WatchStatus
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.standalone import NAME as ALONE
from woodpecker.streaming.standalone import settings_for
from woodpecker.streaming.store_proof import ProvenDialer

ANSWER_S = 2.0
LOOK_MS = 500.0
# The time that a killed member's journal gets to sync, deregister and exit.
JOURNAL_END_MS = 30_000.0
CLAIM_MS = 5_000.0  # The time that a process gets from claiming a name to serving.

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class Seat:
    """A claimed name. ``claim`` is the incarnation on record until the node registers."""

    name: str
    claim: str


def host_id() -> str:
    """Return an id of this machine's current boot and network namespace.

    Processes with the same id share their loopback addresses. Members whose ids match before the
    slash run on the same machine.
    """
    with suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        return f"{boot}/{Path('/proc/self/ns/net').stat().st_ino}"
    return "unknown"


def manner_of(record: NodeRecord) -> Manner:
    """Return how the process behind a record takes part: as a member, alone or as one role."""
    if record.host:
        return Manner.MEMBER
    return Manner.ALONE if record.node == ALONE else Manner.ROLE


class Joining:
    """Checks that a process may join the cluster, and claims a name for it.

    It probes the recorded processes, so that no live process loses its name [C40]. Use it on one
    event loop.

    Args:
        dialer: reaches other processes. The caller closes it.
        host: the result of ``host_id``.
    """

    def __init__(self, store: Client, dialer: Dialer, *, host: str) -> None:
        env = store.environment
        self._store = env.catalog.store
        self._runtime = env.runtime
        self._records = StreamRecords(self._store, env.runtime)
        self._journals = NodeRecords(self._store, env.runtime)
        self._transport = cluster_of(store).transport
        self._dialer = dialer
        self._proofs = ProvenDialer(dialer, self._store, env.runtime, "")
        self._host = host
        ttl_ms = settings_for(store).session_ttl_ms
        self._session_ms = float(max(ttl_ms, DEFAULTS.session_ttl_ms))

    async def check(self, me: Manner) -> None:
        """Check that no running process is incompatible with this one.

        Raises:
            Conflict: such a process is running.
            Unavailable: try again.
        """
        found = [stored.record for stored in (await self._records.all(NODES)).values()]
        others = [record for record in found if obstacle(me, manner_of(record))]
        for record, lives in zip(others, await self._who_lives(others), strict=True):
            if lives:
                why = obstacle(me, manner_of(record))
                raise Conflict(f"{record.node} runs at {record.address}: {why}")

    async def take(self, name: str, address: str) -> Seat:
        """Claim a name for this process. "" claims the lowest free one.

        Raises:
            Conflict: a running process has that name.
            Unavailable, OutcomeUnknown: try again.
        """
        while True:
            wanted = name or await self._free_name()
            seen = await self._records.load(NODES.key(wanted))
            if name:
                if seen.record is not None and await self._lives(seen.record):
                    raise _in_use(name, seen.record.address)
                await self._check_journal(name, seen.record)
            elif seen.record is not None and await self._may_live(seen.record):
                continue
            record = NodeRecord(
                node=wanted,
                incarnation=self._runtime.token(),
                address=address,
                version=__version__,
                features_max=LEVEL,
                draining=seen.record is not None and seen.record.draining and seen.record.is_up,
                frozen=seen.record is not None and seen.record.frozen,
                host=self._host,
            )
            # On a conflict, somebody has changed the record since we read it, so start over.
            with suppress(Conflict):
                await self._records.put(NODES.key(wanted), record, expect=seen.version)
                return Seat(name=wanted, claim=record.incarnation)

    async def _free_name(self) -> str:
        """Return the lowest free name, after probing every recorded process once.

        A process keeps its name unless it is certainly gone, and every journal keeps its name.
        """
        found = [stored.record for stored in (await self._records.all(NODES)).values()]
        may_live = await asyncio.gather(*(self._may_live(record) for record in found))
        taken = {record.node for record, lives in zip(found, may_live, strict=True) if lives}
        return free_name(taken | {stored.record.node for stored in await self._journals.all()})

    async def _may_live(self, record: NodeRecord) -> bool:
        answer = await self._ask(record)
        if self._standing(record, answer, 0.0) is not MemberPresence.GONE:
            return True
        if not record.is_up or record.beat:
            return False
        # The name is claimed but not served yet. Members are often started at the same time.
        return await is_written(self._store, NODES.key(record.node).path, self._runtime, CLAIM_MS)

    async def _who_lives(self, records: list[NodeRecord]) -> list[bool]:
        return list(await asyncio.gather(*(self._lives(record) for record in records)))

    async def _lives(self, record: NodeRecord) -> bool:
        """Poll for at most one session timeout to learn whether the process is alive."""
        sighting: Sighting | None = None
        while True:
            answer = await self._ask(record)
            seen = await self._records.load(NODES.key(record.node))
            if seen.record is None or seen.version is None:
                return False
            if sighting is not None and sighting.version != seen.version and seen.record.is_up:
                return True
            record, is_first_look = seen.record, sighting is None
            sighting = looked(sighting, seen.version, self._runtime.monotonic_ms())
            found = self._standing(record, answer, sighting.silent_ms)
            if found is not MemberPresence.UNSURE:
                return found is MemberPresence.LIVES
            if is_first_look:
                _announce_wait(record.node, record.address, max(self._session_ms, record.ttl_ms))
            await self._runtime.sleep_ms(LOOK_MS)

    def _standing(self, record: NodeRecord, answer: Answer, still_ms: float) -> MemberPresence:
        return standing(
            is_up=record.is_up,
            answer=answer,
            is_far_loopback=_is_loopback(record.address) and record.host != self._host,
            still_ms=still_ms,
            session_ms=max(self._session_ms, record.ttl_ms),
        )

    async def _ask(self, record: NodeRecord) -> Answer:
        """Probe whether the recorded process is at its address and has our store."""
        if not record.is_up:
            return Answer.SILENT
        if (answer := await _probe_tcp(record.address)) is not None:
            return answer
        endpoint = self._dialer.endpoint(record.address)
        stream = endpoint.status()
        try:
            async with asyncio.timeout(ANSWER_S):
                await stream.send(WatchStatus(epoch=0))
                frame = await stream.receive()
            if frame is None:
                return Answer.SILENT
            if (frame.node, frame.incarnation) != (record.node, record.incarnation):
                return Answer.ANOTHER
            is_ours = await self._proofs.has_our_store(endpoint)
            return Answer.ITSELF if is_ours else Answer.ANOTHER
        except Refused, TimeoutError, WoodpeckerError:
            return Answer.SILENT
        finally:
            stream.cut()

    async def _check_journal(self, name: str, member: NodeRecord | None) -> None:
        """Check that no journal is running under the name, as one may outlive its member.

        A killed member's journal is a separate process, so it is given time to exit.

        Raises: Conflict.
        """
        until_ms = self._runtime.monotonic_ms() + JOURNAL_END_MS
        while (found := await self._journal_address(name, member)) is not None:
            if self._runtime.monotonic_ms() > until_ms:
                raise _in_use(name, found)
            await self._runtime.sleep_ms(LOOK_MS)

    async def _journal_address(self, name: str, member: NodeRecord | None) -> str | None:
        """Return the address of a running journal with that name, or None."""
        seen = await self._journals.load(name)
        if seen is None or not seen.record.is_up:
            return None
        address = seen.record.address
        is_near = not _is_loopback(address) or (member is not None and member.host == self._host)
        if await _probe_tcp(address) is Answer.REFUSED and is_near:
            return None
        # InvalidRequest means that the node has another store.
        with suppress(Unavailable, InvalidRequest):
            link = await self._transport.connect(address, timeout_ms=int(ANSWER_S * 1000))
            await link.close()
            if link.welcome.node == name:
                return address
        _announce_wait(f"the journal of {name}", address, seen.record.dead_after_ms)
        is_alive = await is_written(
            self._store, keys.node(name), self._runtime, seen.record.dead_after_ms
        )
        return address if is_alive else None


def _announce_wait(what: str, address: str, patience_ms: float) -> None:
    _log.info(
        "waiting up to %.0f s to see if %s still runs at %s", patience_ms / 1000, what, address
    )


def _in_use(name: str, address: str) -> Conflict:
    return Conflict(
        f"the name {name} is in use: its process runs at {address}; a copied --dir belongs to the original: give "
        "this one an empty --dir and another --name"
    )


def refusing(mine: str) -> Refuses:
    """Return a member's ``Refuses`` check, which tests whether an address refuses connections.

    Another member's loopback address is tested only if this member also has a loopback address.
    """
    is_near = _is_loopback(mine)

    async def refuses(address: str) -> bool:
        if _is_loopback(address) and not is_near:
            return False
        return await _probe_tcp(address) is Answer.REFUSED

    return refuses


async def _probe_tcp(address: str) -> Answer | None:
    """Try a TCP connection. Return None if something listens there, or else how it failed."""
    try:
        host, port = parse_address(address, "address")
        async with asyncio.timeout(ANSWER_S):
            _, writer = await asyncio.open_connection(host, port)
        writer.close()
    except ConnectionRefusedError:
        return Answer.REFUSED
    except OSError, TimeoutError, InvalidRequest:
        return Answer.SILENT
    return None


def _is_loopback(address: str) -> bool:
    host = address.rpartition(":")[0].removeprefix("[").removesuffix("]")
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:  # A host name is assumed to mean the same machine for everybody.
        return False
