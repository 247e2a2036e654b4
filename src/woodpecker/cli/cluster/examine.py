"""The sequence of checks that ``doctor`` runs, and the advice that it derives from them."""

import asyncio
import os
import shutil
from contextlib import suppress
from pathlib import Path

from woodpecker.app.client import allowing_failed_race, open_objects
from woodpecker.app.store.directory import refuse_directory_on_windows
from woodpecker.app.store.marker import has_failed_race, store_race_result
from woodpecker.app.store.urls import as_url
from woodpecker.base.host.filesystems import is_local
from woodpecker.base.host.home import expanded
from woodpecker.base.host.permissions import others_can_read
from woodpecker.base.runtime.file_pool import run_limited
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import SCHEME, nodes_of
from woodpecker.cli.cluster import status, stream_nodes
from woodpecker.cli.cluster.probes import (
    Findings,
    probe_clock,
    probe_conditions,
    probe_directory,
    probe_races,
    probe_speed,
    probe_syncs,
)
from woodpecker.cli.common.output import counted
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.formats.keys import METADATA_MARKER
from woodpecker.log.storage.url import parse_store_url
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.tools.repair.finding import check_all

NODE_TIMEOUT_MS = 3_000
SERVICE_TIMEOUT_S = 15
ADDRESS_TIMEOUT_S = 5.0


def url_of(session: Session) -> str:
    """The store's URL without secrets. Raises: InvalidRequest. NotFound: none is selected."""
    if session.store.startswith(SCHEME):
        return SCHEME + ",".join(nodes_of(session.store))
    return parse_store_url(as_url(session.store)).url


async def examine(session: Session) -> Findings:
    """Try everything. Raises: InvalidRequest: no store can have that URL."""
    found = Findings()
    _examine_secrets(session, found)
    await _examine_issuer(session, found)
    if session.has_store:
        await _examine_location(session, found)
    if (given := session.config.text("streaming.address")) is not None:
        await _examine_addresses(session, given, found)
    return found


async def _examine_location(session: Session, found: Findings) -> None:
    if session.store.startswith(SCHEME):
        await _examine_nodes(session, found)
        await _examine_store(session, found)
        return
    settings = parse_store_url(as_url(session.store))
    if settings.scheme != "file":
        await _examine_objects(session, as_url(session.store), found, is_network_store=True)
    else:
        refuse_directory_on_windows()
        path = Path(settings.path)
        scratch = await run_limited(str(path), lambda: probe_directory(path, found))
        if scratch is None:
            return
        try:
            probe_syncs(scratch, found)
            is_far = not is_local(path)
            await _examine_objects(session, scratch.as_uri(), found, is_network_store=is_far)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
    await _examine_store(session, found)


async def _examine_addresses(session: Session, given: str, found: Findings) -> None:
    """Send each address a request, as the commands for channels do. One that works is enough."""
    from woodpecker.app.dialing import service_addresses
    from woodpecker.cli.common.stream_session import client_of

    addresses, access = service_addresses(given), session.access

    async def trouble_with(address: str) -> str:
        try:
            async with client_of([address], access, ADDRESS_TIMEOUT_S) as client:
                await client.list_channels("-")  # No name begins so, and any user may ask.
        except WoodpeckerError as error:
            return f"{error.code}: {error}"
        return ""

    troubles = await asyncio.gather(*map(trouble_with, addresses))
    for address, trouble in zip(addresses, troubles, strict=True):
        found.add(address, ok=None if trouble else True, detail=trouble or "serves this client")
    detail = f"the service works at {troubles.count('')} of {counted(len(addresses), 'address')}"
    found.add("streaming.address", ok=not all(troubles), detail=detail)


def _examine_secrets(session: Session, found: Findings) -> None:
    for name in ("secret_file", "key_file", "oauth_token_file", "tls_key"):
        given = session.config.text(name)
        if given is not None and others_can_read(expanded(given)):
            text = f"other users of this machine can read it: chmod 600 {given}"
            found.add(name, ok=None, detail=text)


async def _examine_issuer(session: Session, found: Findings) -> None:
    """Fetch the keys of each OAuth issuer. The store is usable without them."""
    from woodpecker.streaming.auth import issuer_settings, verifier

    settings = issuer_settings.configured(lambda name: session.config[f"streaming.{name}"])
    if not settings:
        return
    for issuer in verifier.TokenVerifier(settings, SystemRuntime()).issuers.values():
        check = f"oauth issuer {issuer.issuer.label}".strip()
        if trouble := await issuer.refresh():
            found.add(check, ok=None, detail=f"its keys cannot be fetched: {trouble}")
        else:
            text = f"{issuer.issuer.name} publishes {counted(len(issuer.keys), 'signing key')}"
            found.add(check, ok=True, detail=text)


async def _examine_objects(
    session: Session, url: str, found: Findings, *, is_network_store: bool
) -> None:
    objects = open_objects(url)
    try:
        holds_metadata = is_network_store and session.config["metadata"] is None
        await probe_conditions(objects, found, holds_metadata=holds_metadata)
        if found.is_usable:
            await probe_speed(objects, found)
            await probe_clock(objects, found)
        settings = parse_store_url(url)
        if found.is_usable and settings.scheme not in {"file", "memory"}:
            has_failed = await probe_races(settings, found, holds_metadata=holds_metadata)
            if has_failed is not None:
                await _store_race_result(session, found, has_failed=has_failed)
    finally:
        await objects.close()


async def _store_race_result(session: Session, found: Findings, *, has_failed: bool) -> None:
    """Stop or admit the writers of an existing store [C1103].

    Only this admits them again. A server that is restarted in a loop would pass a race by luck.
    """
    try:
        async with session.connect(reads=True) as client:
            if await has_failed_race(client.environment.catalog.store) == has_failed:
                return
    except WoodpeckerError:
        return  # There is no store yet, or its own check reports the error.
    try:
        session.writable()
        with allowing_failed_race():
            async with session.connect() as client:
                await store_race_result(client.environment.catalog.store, has_failed=has_failed)
    except WoodpeckerError as error:
        found.add("writers", ok=False, detail=f"the race's result could not be stored: {error}")
    else:
        refused = "new ones are refused until this check passes: stop those that still run"
        found.add("writers", ok=None, detail=refused if has_failed else "they are admitted again")


async def _examine_nodes(session: Session, found: Findings) -> None:
    """Does each of the nodes that were named answer? One that does is enough to go on."""
    from woodpecker.log.rpc.tcp import TcpTransport

    runtime = SystemRuntime()
    transport = TcpTransport(runtime, session.access)
    answers = 0
    for address in nodes_of(session.store):
        before_ms = runtime.monotonic_ms()
        try:
            link = await transport.connect(address, timeout_ms=NODE_TIMEOUT_MS)
        except WoodpeckerError as error:
            found.add(address, ok=None, detail=f"{error.code}: {error}")
            continue
        took_ms = runtime.monotonic_ms() - before_ms
        node = link.welcome
        zone = f", zone {node.zone}" if node.zone else ""
        found.add(address, ok=True, detail=f"node {node.node}{zone}, connected in {took_ms:.1f} ms")
        answers += 1
    await transport.close()
    found.add("nodes", ok=answers > 0, detail=f"{answers} of the given nodes respond")


async def _examine_store(session: Session, found: Findings) -> None:
    """Is a Woodpecker store there, and can its metadata be read?"""
    if not found.is_usable:
        return
    try:
        async with session.connect(reads=True) as client:
            count = len(await client.list_logs())
            await _examine_service(session, client, found)
            await check_all(client.environment)
            if client.environment.has_rights:
                await stamps_of(client.environment).require_current()
        found.add("store", ok=True, detail=f"a Woodpecker store with {counted(count, 'log')}")
        await _examine_etcd(session, found)
    except NotFound:
        found.add(
            "store",
            ok=None,
            detail="none yet; `woodpecker log create` or `woodpecker up` creates one",
        )
    except WoodpeckerError as error:
        found.add("store", ok=False, detail=f"{error.code}: {error}")


async def _examine_service(session: Session, client: Client, found: Findings) -> None:
    """Add what ``status`` reports. The troubles of a service do not make its store unusable."""
    try:
        async with asyncio.timeout(SERVICE_TIMEOUT_S):
            if not await stream_nodes.pchannels(client):
                return
            found.service = await status.report(session, client)
    except (WoodpeckerError, TimeoutError) as error:
        detail = f"not examined ({str(error) or 'timed out'}): run `woodpecker status`"
    else:
        members = found.service["members"]
        detail = status.members_text(members) if members else "not running"
    found.add("service", ok=None, detail=detail)


async def _examine_etcd(session: Session, found: Findings) -> None:
    """Whoever can write the metadata can delete and redirect every log; nobody can once etcd is full."""
    metadata = session.config.text("metadata")
    if metadata is None or not metadata.startswith("etcd://"):
        return
    from woodpecker.log.metadata.etcd_url import lets_anybody_in, open_etcd

    etcd = open_etcd(metadata, SystemRuntime(), os.environ)
    try:
        # Reading the marker makes the next question go to the right cluster.
        await etcd.get(METADATA_MARKER)
        problems = []
        # This user may not be allowed to ask.
        with suppress(InvalidRequest):
            problems.append((await etcd.room()).problem())
        if lets_anybody_in(metadata, os.environ, ignores_login=etcd.ignores_login):
            problems.append(
                "etcd requires no login, so anyone who can reach it can change every log and add "
                "users; `woodpecker docs access` explains how to secure it"
            )
        problems += await etcd.strangers()
    finally:
        await etcd.close()
    for problem in filter(None, problems):
        found.add("etcd", ok=None, detail=problem)


def advise(session: Session, found: Findings) -> str:
    """What to expect, in a sentence or two."""
    if not found.is_usable:
        bad = [check.name for check in found.checks if check.ok is False]
        return f"Not usable: {', '.join(bad)}."
    if not session.has_store:
        return "The service works. To test its store too, select it with --store."
    figures = found.figures
    if session.store.startswith(SCHEME):
        return (
            "Mode quorum fits: an append waits until two of three nodes have synced it. "
            "For details, run `woodpecker doctor` on the store that the nodes use."
        )
    if modes := found.service.get("modes"):
        return f"The service uses mode {' and '.join(modes)}. {found.service['promise']}"
    if any(check.name == "service" for check in found.checks):
        return "The store is usable, but the mode of its service is not known."
    if "sync_p50_ms" in figures and is_local(Path(parse_store_url(url_of(session)).path)):
        return (
            "Mode file fits: an append waits for one synced write, which takes "
            f"{figures['sync_p50_ms']:.2f} ms at p50 and {figures['sync_p99_ms']:.2f} ms at "
            "p99. Entries survive a crash or a power loss, but not the loss of the disk."
        )
    waits = f"{figures.get('put_p50_ms', 0):.1f} ms at p50"
    return (
        f"Mode object fits: an append waits for one conditional write ({waits}), which "
        "many appends can share. For lower latency, set --buffer to a directory on a "
        "local disk."
    )
