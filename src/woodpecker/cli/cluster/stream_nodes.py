"""Implements ``node list|show|drain|cancel-drain|forget`` for streaming nodes."""

import asyncio
import sys
from collections.abc import AsyncIterator, Container, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from woodpecker.cli.common.output import counted
from woodpecker.errors import Conflict, InvalidRequest, NotFound, Unavailable
from woodpecker.streaming.core.cluster.node_state import node_state
from woodpecker.streaming.core.cluster.workers import following_member

if TYPE_CHECKING:
    from woodpecker.app.dialing import ClientDialer
    from woodpecker.base.security.credentials import Access
    from woodpecker.cli.common.session import Session
    from woodpecker.log.client import Client
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.core.records import NodeRecord, PchannelRecord
    from woodpecker.streaming.frames import NodeStatus
    from woodpecker.streaming.requests import NodeInfo

ROLE = "streaming"
ANSWER_TIMEOUT_S = 2.0
LOOK_MS = 500.0
SILENCE_MS = 10_000.0  # who has not beaten for so long does not live


async def records(client: Client) -> list[NodeRecord]:
    """Those on record. Raises: Unavailable."""
    from woodpecker.streaming.codec.records import NODES
    from woodpecker.streaming.metadata.store import StreamRecords

    env = client.environment
    found = await StreamRecords(env.catalog.store, env.runtime).all(NODES, ends_early=True)
    known = {name: node.record for name, node in found.items() if not node.record.is_forgotten}
    return [following_member(record, known) for record in known.values()]


async def has_had_coordinator(client: Client) -> bool:
    """Return whether a coordinator has ever run on the store. Raises: Unavailable."""
    from woodpecker.streaming.codec.records import COORDINATOR

    return await client.environment.catalog.store.get(COORDINATOR.path) is not None


async def was_broker(client: Client, node: str) -> bool:
    """Return whether a node has ever served Kafka's clients. Raises: Unavailable."""
    from woodpecker.streaming.codec.records import KAFKA_BROKERS
    from woodpecker.streaming.metadata.store import StreamRecords

    env = client.environment
    known = (await StreamRecords(env.catalog.store, env.runtime).load(KAFKA_BROKERS)).record
    return known is not None and any(broker.node == node for broker in known.brokers)


async def pchannels(client: Client) -> list[PchannelRecord]:
    """Those there are. Raises: Unavailable."""
    from woodpecker.streaming.codec.records import PCHANNELS
    from woodpecker.streaming.metadata.store import StreamRecords

    env = client.environment
    found = await StreamRecords(env.catalog.store, env.runtime).all(PCHANNELS, ends_early=True)
    return [stored.record for stored in found.values()]


async def facts(session: Session, client: Client, found: list[NodeRecord]) -> list[dict[str, Any]]:
    """What is known of each, and whether it answers now."""
    from woodpecker.cli.common.stream_session import access_from_store
    from woodpecker.streaming.store_proof import of_other_stores

    if not found:
        return []
    async with dialing(await access_from_store(client, session.access)) as dialer:
        known = await asyncio.gather(*(facts_of(record, dialer) for record in found))
        answering = [member["address"] for member in known if member["answers"]]
        others = await of_other_stores(dialer, client.environment.catalog.store, answering)
        return await without_strangers(found, known, others)


async def without_strangers(
    found: Sequence[NodeRecord], known: Sequence[dict[str, Any]], others: Container[str]
) -> list[dict[str, Any]]:
    """Call those gone that have another store. In a copy, the original's members may answer."""
    return [
        await facts_of(replace(record, is_up=False), None) if record.address in others else answer
        for record, answer in zip(found, known, strict=True)
    ]


@asynccontextmanager
async def dialing(access: Access) -> AsyncIterator[ClientDialer]:
    """Open a dialer, and load gRPC if it is installed."""
    from woodpecker.app.dialing import ClientDialer
    from woodpecker.base.runtime.runtime import SystemRuntime

    dialer = ClientDialer(SystemRuntime(), access)
    dialer.can_dial("")
    try:
        yield dialer
    finally:
        await dialer.close()


async def facts_of(record: NodeRecord, dialer: ClientDialer | None) -> dict[str, Any]:
    """Ask one node, without checking that it has this store."""
    status, refusal = None, ""
    if dialer is not None and not dialer.can_dial(record.address):
        dialer = None
    if dialer is not None and record.is_up:
        status, refusal = await _status(record, dialer)
    answers = status is not None and status.incarnation == record.incarnation
    # Without a dialer nobody was asked.
    is_gone = not answers and not refusal and not (record.is_up and dialer is None)
    return {
        "node": record.node,
        "role": ROLE,
        "state": node_state(is_alive=not is_gone, draining=record.draining, frozen=record.frozen),
        "up": record.is_up,
        "answers": answers,
        "refusal": refusal or None,
        "address": record.address,
        "zone": record.zone,
        "incarnation": record.incarnation,
        "version": record.version,
        "pchannels": None
        if status is None
        else [asdict(pchannel) for pchannel in status.pchannels],
        "memory_bytes": None if status is None else status.memory_bytes,
    }


def held(pchannels: list[dict[str, Any]]) -> int:
    """How many it has: it also tells of pchannels that it has given up."""
    from woodpecker.streaming.core.cluster.assignment import HOLDING

    return sum(pchannel["state"] in HOLDING for pchannel in pchannels)


async def _status(record: NodeRecord, dialer: ClientDialer) -> tuple[NodeStatus | None, str]:
    """Return what the node says of itself, or else why it refuses this client, if it does."""
    from woodpecker.streaming.core.refusals import ErrorCode, Refused
    from woodpecker.streaming.frames import WatchStatus

    stream = dialer.endpoint(record.address).status()
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT_S):
            await stream.send(WatchStatus(epoch=0))
            return await stream.receive(), ""
    except TimeoutError:
        return None, ""
    except Refused as error:
        if error.refusal.kind is ErrorCode.DENIED:
            return None, error.refusal.message
        return None, await dialer.why_refused(record.address, error.refusal.message)
    finally:
        stream.cut()


async def drain(session: Session, client: Client, node: str, *, on: bool, wait: bool) -> NodeInfo:
    """Drain a node, or take it back. Raises: NotFound, Unavailable."""
    from woodpecker.cli.common.stream_session import way_from_store, work_with_admin
    from woodpecker.streaming.requests import Drain

    async def work(admin: AdminClient) -> NodeInfo:
        request = Drain(node=node, draining=on)
        info = await admin.ask(request, f"drain node {node}", changes=True)
        return await _watch(admin, node) if wait and on else info

    return await work_with_admin(*await way_from_store(client, session.access), work)


async def forget(session: Session, client: Client, node: str) -> None:
    """Remove the record of a node that is gone for good, and those of its workers.

    Raises: NotFound; InvalidRequest: it lives; Unavailable, OutcomeUnknown.
    """
    from woodpecker.streaming.codec.records import NODES
    from woodpecker.streaming.metadata.node_session import forget_node, forget_workers
    from woodpecker.streaming.metadata.store import StreamRecords

    env = client.environment
    streams, key = StreamRecords(env.catalog.store, env.runtime), NODES.key(node)
    seen = await streams.load(key)
    if seen.record is None or seen.version is None:
        raise NotFound(f"no streaming node {node!r} has ever registered")
    lives = (
        f"node {node} is running at {seen.record.address}: drain it, then stop it, then forget it"
    )
    if (await facts(session, client, [seen.record]))[0]["answers"]:
        raise InvalidRequest(lives)
    if seen.record.is_up:  # it may be out of reach from here only
        await env.runtime.sleep_ms(SILENCE_MS)
    try:
        await forget_node(streams, seen.record, seen.version)
    except Conflict:
        # The coordinator may have forgotten it in the meantime.
        found = (await streams.load(key)).record
        if found is not None and not found.is_forgotten:
            raise InvalidRequest(lives) from None
    await forget_workers(streams, node, above=1)


async def _watch(admin: AdminClient, node: str) -> NodeInfo:
    """Until it has nothing left, with a line on stderr for each change."""
    from woodpecker.base.runtime.runtime import SystemRuntime
    from woodpecker.cli.cluster.assignments import cluster_state
    from woodpecker.streaming.core.cluster.draining import without_journal

    runtime, shown = SystemRuntime(), ""
    while True:
        found = [info for info in (await cluster_state(admin)).nodes if info.node == node]
        if not found:
            raise NotFound(f"no streaming node {node!r} is known to the coordinator")
        info = found[0]
        if info.streaming_is_drained:
            return info
        if not info.draining:
            raise Unavailable(f"node {node} is not draining: the drain was cancelled")
        # The drain of its journal comes next, and has its own lines.
        waits_for = without_journal(info.waits_for)
        line = (
            f"waits for {waits_for}"
            if waits_for
            else f"{counted(len(info.pchannels), 'pchannel')} to move"
        )
        if line != shown:
            print(f"node {node} is draining: {line}", file=sys.stderr)
            shown = line
        await runtime.sleep_ms(LOOK_MS)
