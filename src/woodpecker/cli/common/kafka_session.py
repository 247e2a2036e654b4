"""Connects the commands that speak Kafka's protocol to the brokers, with a login and TLS."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.session import Session, needing_the_store, run

if TYPE_CHECKING:
    import ssl

    from woodpecker.base.security.tokens import TokenLogin
    from woodpecker.kafka.admin.client import Login
    from woodpecker.kafka.admin.cluster import Address, Admin


Brokers = Annotated[
    str | None,
    typer.Option(
        "--kafka",
        metavar="HOST:PORT",
        help="The address of a Kafka port of the service. [default: found in the store]",
    ),
]


def with_kafka_admin[A: "Admin", T](
    session: Session, kafka: str | None, kind: type[A], work: Callable[[A], Awaitable[T]]
) -> T:
    """Run ``work`` with an admin client for the broker ``kafka``, or for those on record."""

    async def main() -> T:
        brokers, tls, logins = await way_to_kafka(session, kafka)
        async with kind(brokers, tls=tls, logins=logins) as admin:
            return await work(admin)

    return run(main())


async def way_to_kafka(
    session: Session, kafka: str | None
) -> tuple[list[Address], ssl.SSLContext | None, Sequence[Login | TokenLogin]]:
    """Return the addresses of the brokers, the TLS context, and the logins to try."""
    from woodpecker.base.security.credentials import parse_address
    from woodpecker.base.security.tls import client_context

    with needing_the_store("this command needs --kafka HOST:PORT, or the store to find a broker"):
        brokers = [parse_address(kafka, "--kafka")] if kafka else await _on_record(session)
    return brokers, client_context(session.access), await _logins(session)


async def _logins(session: Session) -> Sequence[Login | TokenLogin]:
    """Use the token, key or secret that was given, or else the secrets in the store, if any."""
    from woodpecker.app.streaming import access_of
    from woodpecker.base.security.keyring import Keyring
    from woodpecker.base.security.tokens import TokenLogin, issuer_of
    from woodpecker.errors import WoodpeckerError
    from woodpecker.kafka.admin.client import logins_of

    if issuer := issuer_of(session.access):
        return [TokenLogin(issuer)]
    keyring = Keyring(session.access)
    if not keyring.key and not keyring.given:
        # --kafka needs no store. If the broker wants a login, its refusal says what to give.
        with suppress(WoodpeckerError):
            async with session.connect(reads=True) as store:
                keyring.keep((await access_of(store).load()).secrets)
    return logins_of(keyring.key, keyring.all)


async def _on_record(session: Session) -> list[tuple[str, int]]:
    """Raises: Unavailable: Kafka's clients were never served. InvalidRequest: the store is a copy."""
    from woodpecker.app.dialing import ClientDialer, kafka_addresses
    from woodpecker.cli.common.stream_session import way_from_store
    from woodpecker.errors import Unavailable
    from woodpecker.streaming.store_proof import of_other_stores

    async with session.connect(reads=True) as store:
        env = store.environment
        members = await kafka_addresses(store)
        if members:
            # A copy of a store names the original's members, even once it has members of its own.
            _, access = await way_from_store(store, session.access)
            dialer = ClientDialer(env.runtime, access)
            try:
                for address in await of_other_stores(dialer, env.catalog.store, members):
                    del members[address]
            finally:
                await dialer.close()
    found = [address for addresses in members.values() for address in addresses]
    if not found:
        raise Unavailable(
            f"the service on {env.url} has no Kafka port: see `woodpecker up --kafka`"
        )
    return found
