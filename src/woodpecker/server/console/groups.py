"""Kafka's consumer groups and share groups, as ``woodpecker group list`` shows them."""

from typing import TYPE_CHECKING

from woodpecker.server.console import answers
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.brokers import brokers_of
from woodpecker.server.console.login import visiting_user

if TYPE_CHECKING:
    from woodpecker.kafka.admin.group_admin import GroupAdmin, GroupFacts, TopicPartition

SHARED_MS = 2_000.0


async def list_groups(backend: Backend, _: Asked) -> answers.Groups:
    """List Kafka's groups, with their lag in each partition that the user may read"""
    return await backend.shared(f"groups of {visiting_user()}", SHARED_MS, lambda: _look(backend))


async def admin_of(backend: Backend) -> GroupAdmin | None:
    """Return a client that is not open yet, or None if Kafka's clients were never served."""
    found = await brokers_of(backend)
    if found is None:
        return None
    from woodpecker.kafka.admin.group_admin import GroupAdmin  # noqa: PLC0415  an extra

    return GroupAdmin(found.addresses, tls=found.tls, logins=found.logins)


def _readers(group: GroupFacts) -> dict[TopicPartition, list[str]]:
    """Map each partition to the group members that it is assigned to."""
    found: dict[TopicPartition, list[str]] = {}
    for client, partitions in zip(group.clients, group.assigned, strict=False):
        for topic_partition in partitions:
            found.setdefault(topic_partition, []).append(client)
    return found


async def _look(backend: Backend) -> answers.Groups:
    admin = await admin_of(backend)
    if admin is None:
        return answers.Groups(is_served=False, groups=[])
    async with admin:
        found = await admin.all()
        protocols = {group.group: await admin.protocol_of(group.group) for group in found}
    readers = {group.group: _readers(group) for group in found}
    return answers.Groups(
        is_served=True,
        groups=[
            answers.Group(
                name=group.group,
                state=group.state,
                protocol=protocols[group.group],
                members=list(group.clients),
                messages=group.messages,
                age_ms=None if group.seconds is None else int(group.seconds * 1000),
                partitions=[
                    answers.GroupPartition(
                        topic=part.topic,
                        partition=part.partition,
                        offset=part.offset,
                        end=part.end,
                        messages=part.messages,
                        member=", ".join(
                            readers[group.group].get((part.topic, part.partition), ())
                        ),
                    )
                    for part in group.partitions
                ],
            )
            for group in found
        ],
    )
