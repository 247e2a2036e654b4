"""Groups of Kafka's consumers, as ``woodpecker group list`` shows them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from woodpecker.app.streaming import access_of, kafka_addresses, make_dialer
from woodpecker.errors import Unavailable
from woodpecker.rpc.keyring import Keyring
from woodpecker.rpc.tls import client_context
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.login import visiting_user
from woodpecker.streaming.store_proof import of_other_stores

if TYPE_CHECKING:
    from woodpecker.kafka.group_admin import GroupAdmin

SHARED_MS = 2_000.0
PROVEN_MS = 60_000.0


async def list_groups(backend: Backend, _: Asked) -> answers.Groups:
    """Groups of Kafka's consumers, with their lag in each partition that the user may read"""
    return await backend.shared(f"groups of {visiting_user()}", SHARED_MS, lambda: _look(backend))


async def admin_of(backend: Backend) -> GroupAdmin | None:
    """Not open yet; None: Kafka's clients were never served. Raises: Unavailable.

    It has the visitor's permissions, so the brokers decide here what they decide for the user's own clients.
    """
    store = await backend.store()
    members = await kafka_addresses(store)
    if not members:
        return None
    try:
        from woodpecker.kafka.client import logins_of  # noqa: PLC0415  an extra
        from woodpecker.kafka.group_admin import GroupAdmin  # noqa: PLC0415  an extra
    except ImportError as error:
        raise Unavailable(f"the extra kafka is not installed here: {error}") from error
    keyring = Keyring(backend.view.access, backend.runtime)
    keyring.keep((await access_of(store).load()).secrets)

    async def look_for_others() -> set[str]:
        dialer = make_dialer(backend.runtime, backend.view.access, keyring)
        try:
            return await of_other_stores(dialer, store.environment.catalog.store, members)
        finally:
            await dialer.close()

    # A copy of a store names the original's members. Each proof is a write, so it is kept for a while.
    others = await backend.shared(f"stores of {sorted(members)}", PROVEN_MS, look_for_others)
    addresses = [one for member, found in members.items() if member not in others for one in found]
    if not addresses:
        return None
    logins = logins_of("", keyring.all, acting_as=visiting_user())
    return GroupAdmin(addresses, tls=client_context(backend.view.access), logins=logins)


async def _look(backend: Backend) -> answers.Groups:
    admin = await admin_of(backend)
    if admin is None:
        return answers.Groups(is_served=False, groups=[])
    async with admin:
        found = await admin.all()
    return answers.Groups(
        is_served=True,
        groups=[
            answers.Group(
                name=one.group,
                state=one.state,
                members=list(one.clients),
                messages=one.messages,
                age_ms=None if one.seconds is None else int(one.seconds * 1000),
                partitions=[
                    answers.GroupPartition(
                        topic=part.topic,
                        partition=part.partition,
                        offset=part.offset,
                        end=part.end,
                        messages=part.messages,
                    )
                    for part in one.partitions
                ],
            )
            for one in found
        ],
    )
