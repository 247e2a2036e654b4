"""Finds the standbys and the members that are too old for ``woodpecker cluster upgrade``."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from woodpecker.app.dialing import make_dialer
from woodpecker.base.security.credentials import Access
from woodpecker.cli.common.stream_session import access_from_store
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.streaming.codec.records import COORDINATOR, NODES
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata.features import check_members, find_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.reachability import ReachabilityProbe
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.store_proof import ProvenDialer

# Earlier versions are refused for their feature level.
WITHOUT_NOTES = "0.4."


async def check_standbys(client: Client, access: Access) -> None:
    """Ask the active coordinator about its standbys, unless the level is raised already.

    An upgrade needs only the store, so a coordinator that cannot be asked causes only a warning.

    Raises:
        InvalidRequest: A standby is too old.
        Refused: A node or the active coordinator is too old.
    """
    env = client.environment
    records = StreamRecords(env.catalog.store, env.runtime)
    leader = await check_members(records, LEVEL)
    if not leader or await find_level(records) >= LEVEL:
        return
    try:
        async with _dialer(client, access, records) as dialer:
            older = await ReachabilityProbe(records, dialer, "").older_standbys(leader)
    except (Refused, WoodpeckerError) as error:
        _warn("coordinators on standby", leader, error)
        return
    if older:
        named = [address for address in older if address]
        where = f"at {', '.join(named)}" if named else "of a version before 0.2.0"
        raise InvalidRequest(
            f"a coordinator on standby {where} does not know feature level {LEVEL}: "
            "upgrade or stop it first"
        )


async def check_releases(client: Client, access: Access) -> None:
    """Ask the coordinator whether a member runs that knows the level, but writes no notes [C630].

    A killed member's record still says that it is up, so the store alone cannot tell.

    Raises: InvalidRequest: one does.
    """
    env = client.environment
    records = StreamRecords(env.catalog.store, env.runtime)
    nodes = (stored.record for stored in (await records.all(NODES)).values())
    older = {node.node for node in nodes if node.is_up and node.version.startswith(WITHOUT_NOTES)}
    leading = (await records.load(COORDINATOR)).record
    if not (older and leading and leading.holder):
        return
    try:
        async with _dialer(client, access, records) as dialer:
            state = await dialer.endpoint(leading.address).call(DescribeCluster())
    except (Refused, WoodpeckerError) as error:
        _warn("older members", leading.address, error)
        return
    if running := sorted(node.node for node in state.nodes if node.is_alive and node.node in older):
        raise InvalidRequest(
            f"nodes {', '.join(running)} still run 0.4, which does not write the notes that a "
            "repair needs: upgrade them first"
        )


def _warn(unchecked: str, leader: str, error: Exception) -> None:
    print(
        f"woodpecker: {unchecked} were not checked, because the coordinator at {leader} could not "
        f"be asked: {error}",
        file=sys.stderr,
    )


@asynccontextmanager
async def _dialer(
    client: Client, access: Access, records: StreamRecords
) -> AsyncIterator[ProvenDialer]:
    runtime = client.environment.runtime
    dialer = make_dialer(runtime, await access_from_store(client, access))
    proven = ProvenDialer(dialer, records.store, runtime, "")
    try:
        yield proven
    finally:
        await proven.close()
