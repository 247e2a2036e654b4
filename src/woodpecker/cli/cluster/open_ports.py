"""Probes a service for ports that admit unauthenticated clients, for ``woodpecker status``."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from woodpecker.errors import WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.cli.common.session import Session
    from woodpecker.client.client import Client
    from woodpecker.rpc.credentials import Access
    from woodpecker.server.console.answers import Need

TRY_S = 5


async def open_ports(
    session: Session, client: Client, members: Sequence[Mapping[str, Any]]
) -> list[Need]:
    """What to tell the operator. ``members``: as ``stream_nodes.facts``."""
    from woodpecker.app.streaming import access_of
    from woodpecker.server.console.answers import Need
    from woodpecker.server.console.attention import PROBLEM, open_to_all

    # With users, each probe would appear in the audit trail as a failed login.
    if not (await access_of(client).load()).is_open:
        return []
    answering = {member["node"]: member["address"] for member in members if member["answers"]}
    needs = []
    if address := await _open_at(session.access, list(answering.values())):
        needs.append(open_to_all(address))
    access = session.access
    if access.has_tls and (address := await _kafka_without_certificates(access, client, answering)):
        text = (
            f"Kafka clients at {address} need neither a certificate nor a login, unlike "
            "other clients, and may read and delete everything."
        )
        command = "woodpecker up --kafka-client-certificates on"
        needs.append(Need(level=PROBLEM, text=text, command=command))
    return needs


async def _open_at(access: Access, addresses: Sequence[str]) -> str:
    """Where other machines reach a member that lets in whoever comes; "": nowhere."""
    from woodpecker.cli.common.stream_session import work_with_admin
    from woodpecker.host.sockets import is_loopback
    from woodpecker.rpc.credentials import parse_address
    from woodpecker.streaming.requests import ListChannels

    remote = [one for one in addresses if not is_loopback(parse_address(one, "address")[0])]
    if not remote:
        return ""
    stranger = replace(access, secret=b"", secret_file=None, key="", key_file=None)
    stranger = replace(stranger, token="", token_file=None)
    try:
        async with asyncio.timeout(TRY_S):
            await work_with_admin(
                remote, stranger, lambda admin: admin.ask(ListChannels(limit=1), "look around")
            )
    except (WoodpeckerError, TimeoutError):
        return ""
    return remote[0]


async def _kafka_without_certificates(
    access: Access, client: Client, members: Mapping[str, str]
) -> str:
    """A Kafka address that serves anyone although its member asks other clients for a certificate; "": none."""
    from woodpecker.kafka.client import KafkaClient
    from woodpecker.kafka.wire.topics_api import MetadataRequest
    from woodpecker.rpc.credentials import parse_address
    from woodpecker.rpc.tls import NEEDS_CERTIFICATE, client_context, why_refused
    from woodpecker.streaming.codec.records import KAFKA_BROKERS
    from woodpecker.streaming.metadata.store import StreamRecords

    # Where a login is needed anyway, trying without one would only add refusals to the audit trail.
    if access.secret:
        return ""
    env = client.environment
    known = (await StreamRecords(env.catalog.store, env.runtime).load(KAFKA_BROKERS)).record
    stranger = replace(access, tls_cert=None, tls_key=None)
    tls = client_context(stranger)

    async def open_address(member: str, host: str, port: int) -> str:
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(TRY_S), KafkaClient(host, port, tls=tls) as broker:
                await broker.ask(MetadataRequest(topics=[]))
            if await why_refused(*parse_address(member, "address"), stranger) == NEEDS_CERTIFICATE:
                return broker.address
        return ""

    tries = [
        open_address(members[broker.node], host, port)
        for broker in (() if known is None else known.brokers)
        if broker.node in members
        for _, host, port in broker.addresses
    ]
    return next(filter(None, await asyncio.gather(*tries)), "")
