"""Collects the facts about a cluster that its coordinator does not report."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress

from woodpecker.app.dialing import access_of
from woodpecker.app.repair.holds import find_holds
from woodpecker.client.client import Client
from woodpecker.errors import WoodpeckerError
from woodpecker.rpc.credentials import Access
from woodpecker.server.console.findings import Survey
from woodpecker.server.console.open_ports import open_ports
from woodpecker.streaming.core.access.unmatched import published_prefixes
from woodpecker.streaming.core.records import NodeRecord
from woodpecker.streaming.metadata.stamps import stamps_of

STAMPS_S = 5


async def survey(
    store: Client,
    access: Access,
    members: Sequence[NodeRecord],
    to_probe: Mapping[str, str],
    own_prefixes: set[str] | None = None,
) -> Survey:
    """Read the store, and probe the members' ports. Raises: Unavailable.

    Args:
        to_probe: the addresses of running members, by their names.
        own_prefixes: those of the caller's issuers, which count if the members publish none.
    """
    rules, published = await access_of(store).load(), published_prefixes(members)
    return Survey(
        members=members,
        stop_reason=await stop_reason(store),
        # With users, each probe would appear in the audit trail as a failed login.
        open_ports=await open_ports(store, access, to_probe) if to_probe and rules.is_open else (),
        rules=rules,
        holds=await find_holds(store.environment),
        token_prefixes=own_prefixes if published is None else published,
    )


async def stop_reason(store: Client) -> str:
    """Ask the store itself, because a service with old metadata has no coordinator [C452]."""
    env = store.environment
    with suppress(WoodpeckerError, TimeoutError):
        async with asyncio.timeout(STAMPS_S):
            if problem := await stamps_of(env).find_problem():
                return f"The service has stopped: {problem}."
    return ""
