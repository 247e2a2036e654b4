"""Finds the standbys that are too old for ``woodpecker cluster upgrade``."""

import sys

from woodpecker.app.dialing import ClientDialer
from woodpecker.base.security.credentials import Access
from woodpecker.cli.common.stream_session import access_from_store
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata.features import check_members, find_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.reachability import ReachabilityProbe
from woodpecker.streaming.store_proof import ProvenDialer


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
        dialer = ClientDialer(env.runtime, await access_from_store(client, access))
        proven = ProvenDialer(dialer, records.store, env.runtime, "")
        try:
            older = await ReachabilityProbe(records, proven, "").older_standbys(leader)
        finally:
            await proven.close()
    except (Refused, WoodpeckerError) as error:
        print(
            f"woodpecker: coordinators on standby were not checked, because the coordinator at "
            f"{leader} could not be asked: {error}",
            file=sys.stderr,
        )
        return
    if older:
        raise InvalidRequest(
            f"a coordinator on standby at {', '.join(older)} does not know feature level {LEVEL}: "
            "upgrade or stop it first"
        )
