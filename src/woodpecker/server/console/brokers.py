"""Finds the Kafka brokers that the console asks on behalf of its visitors."""

import ssl
from collections.abc import Sequence
from typing import TYPE_CHECKING

from woodpecker.app.dialing import ClientDialer, access_of, kafka_addresses
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.security.keyring import Keyring
from woodpecker.base.security.tls import client_context
from woodpecker.errors import Unavailable
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.login import visiting_user
from woodpecker.streaming.store_proof import of_other_stores

if TYPE_CHECKING:
    from woodpecker.kafka.admin.client import Login

PROVEN_MS = 60_000.0


@dataclass(frozen=True, slots=True)
class Brokers:
    """Holds what an admin client needs to connect."""

    addresses: Sequence[tuple[str, int]]
    tls: ssl.SSLContext | None
    logins: Sequence[Login]


async def brokers_of(backend: Backend) -> Brokers | None:
    """Return the brokers, or None if Kafka's clients were never served. Raises: Unavailable.

    The logins give the visitor's permissions, so the brokers decide here what they decide for the
    user's own clients.
    """
    store = await backend.store()
    members = await kafka_addresses(store)
    if not members:
        return None
    try:
        from woodpecker.kafka.admin.client import logins_of  # noqa: PLC0415  an extra
    except ImportError as error:
        raise Unavailable(f"the extra kafka is not installed here: {error}") from error
    keyring = Keyring(backend.view.access, backend.runtime)
    keyring.keep((await access_of(store).load()).secrets)

    async def look_for_others() -> set[str]:
        dialer = ClientDialer(backend.runtime, backend.view.access, keyring)
        try:
            return await of_other_stores(dialer, store.environment.catalog.store, members)
        finally:
            await dialer.close()

    # A copy of a store names the original's members. Each proof is a write, so it is kept for a while.
    others = await backend.shared(f"stores of {sorted(members)}", PROVEN_MS, look_for_others)
    addresses = [
        address for member, found in members.items() if member not in others for address in found
    ]
    if not addresses:
        return None
    logins = logins_of("", keyring.all, acting_as=visiting_user())
    return Brokers(addresses, client_context(backend.view.access), logins)
