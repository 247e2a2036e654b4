"""Paces a rollout on Kubernetes, and stops it at the first member whose settings are wrong.

A new member asks an address that leads only to ready members. If one answers, the new member stays
out until that one has the same store and accepts its secret and certificate. If none does, there
is no service to protect, so members that start together never wait for each other.

The chart turns this on with two variables. They lack the prefix of settings, because older images
refuse settings that they do not know, and must run with the same chart.
"""

import asyncio
import logging
import ssl
from collections.abc import Mapping
from dataclasses import replace
from http.client import HTTPException
from typing import Any

import msgspec
from prometheus_client import CollectorRegistry
from prometheus_client.registry import Collector

from woodpecker.app.client import cluster_of, open_objects
from woodpecker.app.store.marker import store_at
from woodpecker.app.streaming import make_dialer
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.security.credentials import parse_address
from woodpecker.base.security.tls import own_certificate_problem
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.server.process import Process
from woodpecker.server.roles.streaming import keyring_of
from woodpecker.server.roles.streaming_settings import ProcessSettings
from woodpecker.streaming.codec.records import NODES
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.store_proof import ProvenDialer

READY_MEMBERS, SETTLE = "ROLLOUT_READY_MEMBERS", "ROLLOUT_SETTLE_MS"
# The address may still lead to a member that has just stopped, so one failure proves little.
TRIES, PAUSE_MS, ANSWER_MS = 3, 500, 3_000
# Logs return to the member when it has settled. If the next pod stopped during those moves, clients
# would sit through both pauses, and perhaps through a change of the coordinator.
RETURN_SHARE = 1 / 3
MOST_STATUS_BYTES, MOST_WARNINGS = 16 << 20, 100
SETTLING = "clients may still have the previous address of this member"
ADVICE = (
    "Roll the change back or, if it is intended, restart all members at once "
    "(`woodpecker docs kubernetes`)"
)

_log = logging.getLogger("woodpecker.streaming")


class Peer(msgspec.Struct, frozen=True):
    """The part of another member's ``/status`` that identifies its process."""

    ready: bool
    node: str
    incarnation: str


class RolloutRole:
    """The ``Role`` that keeps a member unready while clients may still use its previous address.

    Call ``until_accepted`` before the member opens its store.

    Attributes:
        settings: the member's settings, by which a coordinator waits before it moves logs here.

    Raises: InvalidRequest: a variable is invalid.
    """

    def __init__(self, settings: ProcessSettings, environ: Mapping[str, str]) -> None:
        self._address = environ.get(READY_MEMBERS, "")
        if self._address:
            parse_address(self._address, READY_MEMBERS)
        stream = settings.stream or DEFAULTS
        text = environ.get(SETTLE, str(stream.settle_ms))
        if not text.isdecimal():
            raise InvalidRequest(f"{SETTLE}={text!r}: give a number of milliseconds")
        self._unready_ms = int(text) * (1 + RETURN_SHARE)
        self.settings = replace(settings, stream=replace(stream, settle_ms=int(text)))
        self.waits_for = ""

    async def until_accepted(self, process: Process[Any]) -> None:
        """Wait until a ready member accepts this one, or none is ready.

        Raises: Unavailable: the store is unreachable. InvalidRequest: a setting is invalid.
        """
        said: set[str] = set()
        while self._address and (peer := await self._find_peer(process)):
            if not (problem := await self._problem_with(peer, process)):
                self.waits_for = SETTLING
                return
            if problem not in said and len(said) < MOST_WARNINGS:
                said.add(problem)
                _log.warning("%s does not join: %s", process.base.title, problem)
            await process.runtime.sleep_ms(4 * PAUSE_MS)

    async def _find_peer(self, process: Process[Any]) -> Peer | None:
        for attempt in range(TRIES):
            await process.runtime.sleep_ms(PAUSE_MS if attempt else 0)
            # The rollout may be turning TLS on or off for that port.
            asked = (asyncio.to_thread(_ask, self._address, scheme) for scheme in ("http", "https"))
            for peer in await asyncio.gather(*asked):
                if peer is not None and peer.ready:
                    return peer
        _log.info("no ready member answers at %s, so this one starts unchecked", self._address)
        return None

    async def _problem_with(self, peer: Peer, process: Process[Any]) -> str:
        """Return why this member could not work with a ready one, and what to do, or ""."""
        settings = self.settings
        if why := own_certificate_problem(settings.access, str(settings.advertise)):
            return (
                f"its own certificate would be refused: {why}. Replace {settings.access.tls_cert}"
            )
        try:
            if not await self._shares_store(peer, process):
                return f"the ready member {peer.node} has another store. {ADVICE}"
        except Refused as error:
            if error.refusal.kind is not ErrorCode.DENIED:
                return f"the ready member {peer.node} cannot be reached yet: {error}"
            why = str(error)
        if why := why or await _refusal_of_journal(peer, process):
            return (
                f"its secret or TLS does not match the ready member {peer.node} ({why}). {ADVICE}"
            )
        return ""

    async def _shares_store(self, peer: Peer, process: Process[Any]) -> bool:
        """Have the peer prove that it uses this store. Raises: Refused, Unavailable."""
        # Opening the store would create one under a mistyped prefix.
        objects = open_objects(self.settings.store)
        try:
            if await store_at(objects) is None:
                return False
        finally:
            await objects.close()
        runtime, access = process.runtime, self.settings.access
        metadata = (await process.store()).environment.catalog.store
        record = (await StreamRecords(metadata, runtime).load(NODES.key(peer.node))).record
        if record is None or record.incarnation != peer.incarnation:
            return False
        keyring = await keyring_of(process, access)
        if keyring.given:
            # The secrets in the store would hide a wrong one, which journals and clients refuse.
            keyring.keep(())
        dialer = make_dialer(runtime, access, keyring)
        try:
            proofs = ProvenDialer(dialer, metadata, runtime, "")
            return await proofs.has_our_store(dialer.endpoint(record.address))
        finally:
            await dialer.close()

    async def start(self, process: Process[Any]) -> None:
        """Begin the wait, if the member has joined others that are ready."""

        async def settle() -> None:
            # The wait begins once the coordinator has found the new address, as its own wait does.
            while process.waits_for != SETTLING:
                await process.runtime.sleep_ms(PAUSE_MS)
            await process.runtime.sleep_ms(self._unready_ms)
            self.waits_for = ""

        if self.waits_for:
            _log.info("/readyz fails for %.0f s, because %s", self._unready_ms / 1000, SETTLING)
            process.new_scope().loop(settle, "settle")

    def status(self) -> dict[str, Any]:
        return {}

    def collector(self, status: dict[str, Any]) -> Collector:
        return CollectorRegistry()


def _ask(address: str, scheme: str) -> Peer | None:
    url = f"{scheme}://{address}/status"
    # Nothing secret is sent, and the answer only selects a record of this member's own store.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        with open_directly(
            url, timeout_s=ANSWER_MS / 1000, tls=tls if scheme == "https" else None
        ) as reply:
            return msgspec.json.decode(reply.read(MOST_STATUS_BYTES), type=Peer)
    except OSError, HTTPException, msgspec.DecodeError:
        return None


async def _refusal_of_journal(peer: Peer, process: Process[Any]) -> str:
    """Return why the peer's journal, which is stricter than its member, refuses us, or ""."""
    store = await process.store()
    seen = await NodeRecords(store.environment.catalog.store, process.runtime).load(peer.node)
    if seen is None or not seen.record.is_up:
        return ""
    try:
        link = await cluster_of(store).transport.connect(seen.record.address, timeout_ms=ANSWER_MS)
    except InvalidRequest as error:
        return str(error)
    except Unavailable:
        return ""
    await link.close()
    return ""
