"""Groups of Kafka's consumers, as ``woodpecker group list`` shows them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from woodpecker.app_streaming import access_of
from woodpecker.errors import Unavailable
from woodpecker.keyring import Keyring
from woodpecker.rpc.tls import client_context
from woodpecker.server.console import answers
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.gate import visiting_user
from woodpecker.server.console.sight import Sight
from woodpecker.streaming.codec.records import KAFKA_BROKERS
from woodpecker.streaming.metadata.store import StreamRecords

if TYPE_CHECKING:
    from woodpecker.kafka.group_admin import GroupAdmin

SHARED_MS = 2_000.0


async def list_groups(sight: Sight, _: Asked) -> answers.Groups:
    """Groups of Kafka's consumers, with their lag in each partition that the user may read"""
    return await sight.shared(f"groups of {visiting_user()}", SHARED_MS, lambda: _look(sight))


async def admin_of(sight: Sight) -> GroupAdmin | None:
    """Not open yet; None: Kafka's clients were never served. Raises: Unavailable.

    It has the visitor's permissions, so the brokers decide here what they decide for the user's own clients.
    """
    store = await sight.store()
    env = store.environment
    known = (await StreamRecords(env.catalog.store, env.runtime).load(KAFKA_BROKERS)).record
    brokers = () if known is None else known.brokers
    addresses = [(host, port) for broker in brokers for _, host, port in broker.addresses]
    if not addresses:
        return None
    try:
        from woodpecker.kafka.client import logins_of  # noqa: PLC0415  an extra
        from woodpecker.kafka.group_admin import GroupAdmin  # noqa: PLC0415  an extra
    except ImportError as error:
        raise Unavailable(f"the extra kafka is not installed here: {error}") from error
    keyring = Keyring(sight.view.access, sight.runtime)
    keyring.keep((await access_of(store).load()).secrets)
    logins = logins_of("", keyring.all, acting_as=visiting_user())
    return GroupAdmin(addresses, tls=client_context(sight.view.access), logins=logins)


async def _look(sight: Sight) -> answers.Groups:
    admin = await admin_of(sight)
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
