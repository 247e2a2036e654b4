"""Probes a service's own ports to find those that admit clients without a login."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

from woodpecker.app.dialing import make_dialer
from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access, parse_address
from woodpecker.base.security.tls import NEEDS_CERTIFICATE, client_context, why_refused
from woodpecker.errors import WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.server.findings.attention import PROBLEM, open_to_all
from woodpecker.server.findings.need import Need
from woodpecker.streaming.client.cluster.admin import AdminClient
from woodpecker.streaming.codec.records import KAFKA_BROKERS
from woodpecker.streaming.metadata.sole_service import is_embedded
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import ListChannels

TRY_S = 5


async def open_ports(client: Client, access: Access, members: Mapping[str, str]) -> list[Need]:
    """Return a finding for each kind of open port. ``members`` maps names to addresses."""
    needs = []
    if address := await _open_at(access, list(members.values())):
        needs.append(open_to_all(address))
    if access.has_tls and (address := await _kafka_without_certificates(access, client, members)):
        text = (
            f"Kafka clients at {address} need neither a certificate nor a login, unlike "
            "other clients, and may read and delete everything."
        )
        command = "woodpecker up --kafka-client-certificates on"
        needs.append(Need(level=PROBLEM, text=text, command=command))
    return needs


async def _open_at(access: Access, addresses: Sequence[str]) -> str:
    """Return an address at which other machines get in without a login, or ""."""
    remote = [
        address
        for address in addresses
        if not is_embedded(address) and not is_loopback(parse_address(address, "address")[0])
    ]
    if not remote:
        return ""
    stranger = replace(access, secret=b"", secret_file=None, key="", key_file=None)
    stranger = replace(stranger, token="", token_file=None)
    try:
        async with AsyncExitStack() as stack, asyncio.timeout(TRY_S):
            runtime = SystemRuntime()
            dialer = make_dialer(runtime, stranger)
            stack.push_async_callback(dialer.close)
            admin = AdminClient(dialer, remote, runtime, TRY_S)
            stack.push_async_callback(admin.close)
            await admin.ask(ListChannels(limit=1), "look around")
    except WoodpeckerError, TimeoutError:
        return ""
    return remote[0]


async def _kafka_without_certificates(
    access: Access, client: Client, members: Mapping[str, str]
) -> str:
    """A Kafka address that serves anyone although its member asks other clients for a certificate; "": none."""
    # Where a login is needed anyway, trying without one would only add refusals to the audit trail.
    if access.secret:
        return ""
    env = client.environment
    known = (await StreamRecords(env.catalog.store, env.runtime).load(KAFKA_BROKERS)).record
    if known is None:
        return ""
    from woodpecker.kafka.admin.client import KafkaClient  # noqa: PLC0415  rarely needed
    from woodpecker.kafka.wire.topics_api import MetadataRequest  # noqa: PLC0415  rarely needed

    stranger = replace(access, tls_cert=None, tls_key=None)
    tls = await asyncio.to_thread(client_context, stranger)

    async def open_address(member: str, host: str, port: int) -> str:
        if is_embedded(member):  # It has no TLS, and serves only this machine.
            return ""
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(TRY_S), KafkaClient(host, port, tls=tls) as broker:
                await broker.ask(MetadataRequest(topics=[]))
            if await why_refused(*parse_address(member, "address"), stranger) == NEEDS_CERTIFICATE:
                return broker.address
        return ""

    tries = [
        open_address(members[broker.node], host, port)
        for broker in known.brokers
        if broker.node in members
        for _, host, port in broker.addresses
    ]
    return next(filter(None, await asyncio.gather(*tries)), "")
