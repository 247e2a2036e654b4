"""Connects a command to the streaming service, at the given addresses or those in the store."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from woodpecker.base.runtime.scope import Scope
from woodpecker.cli.common.session import Session, run

if TYPE_CHECKING:
    from woodpecker.base.security.credentials import Access
    from woodpecker.log.client import Client
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.client.connection.routing import Routing


ASK_TIMEOUT_S = 30.0
QUIET_MS = 1_500.0  # a wait that is shorter is not worth a word
PATIENCE_MS = 5_000.0  # with an address where nobody has ever answered


def with_streaming[T](
    session: Session,
    work: Callable[[StreamingClient], Awaitable[T]],
    *,
    timeout_s: float | None = None,
) -> T:
    """Run ``work`` with an open client. Raises: Unavailable: no service is on record, or it does not answer."""

    async def main() -> T:
        async with client_of(*await way_to_service(session), timeout_s) as client:
            return await _telling(
                work(client), client.environment.routing, is_named=_is_named(session)
            )

    return run(main())


def client_of(addresses: list[str], access: Access, timeout_s: float | None) -> StreamingClient:
    """Return a client of the service at these addresses, which is not open yet."""
    from woodpecker.app.streaming import connect
    from woodpecker.streaming.client.client import TIMEOUT_S

    return connect(
        addresses,
        timeout_s=TIMEOUT_S if timeout_s is None else timeout_s,
        secret=access.secret or None,
        tls_ca=access.tls_ca,
        tls_cert=access.tls_cert,
        tls_key=access.tls_key,
        key=access.key or None,
        token=access.token or None,
        token_file=access.token_file,
    )


def with_admin[T](session: Session, work: Callable[[AdminClient], Awaitable[T]]) -> T:
    """Run ``work`` with the means to ask coordinator and owners."""

    async def main() -> T:
        way = await way_to_service(session)
        return await work_with_admin(*way, work, is_named=_is_named(session))

    return run(main())


async def work_with_admin[T](
    addresses: list[str],
    access: Access,
    work: Callable[[AdminClient], Awaitable[T]],
    *,
    is_named: bool = False,
) -> T:
    """The same within an event loop, the addresses being known; ``is_named``: from who types, not from a store."""
    from woodpecker.app.dialing import ClientDialer
    from woodpecker.base.runtime.runtime import SystemRuntime

    runtime = SystemRuntime()
    dialer = ClientDialer(runtime, access).prepare(addresses)
    try:
        from woodpecker.streaming.client.cluster.admin import AdminClient

        admin = AdminClient(dialer, addresses, runtime, ASK_TIMEOUT_S)
        try:
            return await _telling(work(admin), admin.routing, is_named=is_named)
        finally:
            await admin.close()
    finally:
        await dialer.close()


def _is_named(session: Session) -> bool:
    return session.config.text("streaming.address") is not None


async def _telling[T](work: Awaitable[T], routing: Routing, *, is_named: bool) -> T:
    """Do ``work``; what keeps it waiting is told on stderr, once until it is something else.

    Raises: Unavailable: nobody has ever answered at an address that was named, which may be mistyped. Where a
    store has it on record, a service that begins again is waited for.
    """
    from woodpecker.base.runtime.runtime import SystemRuntime
    from woodpecker.errors import Unavailable
    from woodpecker.streaming.client.connection.calls import ADVICE

    runtime = SystemRuntime()
    begun_ms = runtime.monotonic_ms()

    async def tell() -> None:
        said = ""
        while True:
            await runtime.sleep_ms(QUIET_MS)
            is_late = runtime.monotonic_ms() - begun_ms > PATIENCE_MS
            if is_named and is_late and routing.is_anybody_there is False:
                limit.reschedule(0)
                return
            if (now := routing.trouble) and now != said:
                said = now
                print(f"woodpecker: still trying: {now}", file=sys.stderr)

    limit = asyncio.timeout(None)
    async with Scope(runtime) as scope:
        scope.background(tell(), "tell what keeps the command waiting")
        try:
            async with limit:
                return await work
        except TimeoutError:
            if not limit.expired():
                raise
            raise Unavailable(f"{routing.trouble}{ADVICE}") from None


async def way_to_service(session: Session) -> tuple[list[str], Access]:
    """Where the service is, and how to be let in."""
    from woodpecker.app.dialing import service_addresses

    given = session.config.text("streaming.address")
    if given is not None:
        addresses = service_addresses(given)
        if session.config.store_outranks_address:
            await _check_same_service(session, addresses)
        return addresses, session.access
    async with session.connect(reads=True) as store:
        return await way_from_store(store, session.access)


async def _check_same_service(session: Session, addresses: list[str]) -> None:
    """A command that names one store must not act on the service of another. Raises: InvalidRequest."""
    from woodpecker.app.dialing import ClientDialer, addresses_of
    from woodpecker.base.runtime.runtime import SystemRuntime
    from woodpecker.errors import InvalidRequest, Unavailable
    from woodpecker.streaming.store_proof import LONGEST_PROOF_MS, refuse_copy

    dialer = ClientDialer(SystemRuntime(), session.access).prepare(addresses)
    try:
        async with session.connect(reads=True) as store:
            records = store.environment.catalog.store
            with suppress(InvalidRequest, Unavailable):
                is_proven = await refuse_copy(dialer, records, addresses, LONGEST_PROOF_MS)
                if is_proven or set(addresses) & set(await addresses_of(store)):
                    return
    finally:
        await dialer.close()
    raise InvalidRequest(
        f"the service at {addresses[0]}, which {session.config.source('streaming.address')} names, "
        "does not seem to have the store that you gave, so nothing was done: give only one of them"
    )


async def way_from_store(store: Client, access: Access) -> tuple[list[str], Access]:
    """By its records. Raises: Unavailable: nobody is on record. InvalidRequest: the store is a copy."""
    from woodpecker.app.dialing import ClientDialer, addresses_of
    from woodpecker.streaming.store_proof import refuse_copy

    addresses, access = await addresses_of(store), await access_from_store(store, access)
    dialer = ClientDialer(store.environment.runtime, access).prepare(addresses)
    try:
        await refuse_copy(dialer, store.environment.catalog.store, addresses)
    finally:
        await dialer.close()
    return addresses, access


async def access_from_store(store: Client, access: Access) -> Access:
    """Whoever has the store has the service: its own secret lies there."""
    from woodpecker.app.dialing import access_of

    if access.secret or access.key or access.token or access.token_file:
        return access
    secrets = (await access_of(store).load()).secrets
    return replace(access, secret=secrets[0].encode() if secrets else b"")
