"""Collects the facts about a cluster that its coordinator does not report."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.app.dialing import access_of
from woodpecker.base.runtime.waves import both
from woodpecker.base.security.credentials import Access
from woodpecker.errors import WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.server.findings.findings import Survey
from woodpecker.server.findings.need import Need
from woodpecker.server.findings.open_ports import open_ports
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.unmatched import published_prefixes
from woodpecker.streaming.core.records import NodeRecord
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.tools.repair.holds import find_holds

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
    found = with_members(await survey_store(store), members, own_prefixes)
    return replace(found, open_ports=await probe_ports(store, access, found.rules, to_probe))


async def survey_store(store: Client) -> Survey:
    """Read the part of a survey that does not depend on the members. Raises: Unavailable."""
    rules, (reason, holds) = await both(
        access_of(store).load(), both(stop_reason(store), find_holds(store.environment))
    )
    return Survey(stop_reason=reason, rules=rules, holds=holds)


def with_members(
    found: Survey, members: Sequence[NodeRecord], own_prefixes: set[str] | None
) -> Survey:
    """Add what the members' records say."""
    published = published_prefixes(members)
    prefixes = own_prefixes if published is None else published
    return replace(found, members=members, token_prefixes=prefixes)


async def probe_ports(
    store: Client, access: Access, rules: Rules | None, to_probe: Mapping[str, str]
) -> Sequence[Need]:
    """Return the findings about open ports."""
    # With users, each probe would appear in the audit trail as a failed login.
    if not (to_probe and rules and rules.is_open):
        return ()
    return await open_ports(store, access, to_probe)


async def stop_reason(store: Client) -> str:
    """Ask the store itself, because a service with old metadata has no coordinator [C452]."""
    env = store.environment
    with suppress(WoodpeckerError, TimeoutError):
        async with asyncio.timeout(STAMPS_S):
            if problem := await stamps_of(env).find_problem():
                return f"The service has stopped: {problem}."
    return ""
