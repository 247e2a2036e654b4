"""Does at once what the background work does within hours, so that removed bytes leave the store.

Each function is safe to repeat, and raises ``Unavailable`` to say what still keeps bytes.
"""

from woodpecker.errors import Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Member
from woodpecker.log.rules.membership import NodeState
from woodpecker.log.segments.base import HasJournals
from woodpecker.log.storage.base import scrub_objects
from woodpecker.log.upkeep.collect import collect_log
from woodpecker.log.upkeep.deletion import finish_deletions
from woodpecker.log.upkeep.holds import is_held
from woodpecker.log.upkeep.retention import drop_trimmed


async def check_not_held(env: Environment, name: str, log_id: str) -> None:
    """Raise Unavailable if nothing of a log may be deleted now [L33]."""
    if await is_held(env, log_id):
        raise Unavailable(f"a backup or an export is copying log {name!r}: let it finish")


async def scrub_trimmed(env: Environment, name: str, log_id: str, before: int) -> None:
    """Delete every segment, spare file and leftover that may hold entries below a trimmed seq."""
    await drop_trimmed(env, name, log_id=log_id)
    manifest = await env.catalog.read(name, log_id=log_id)
    if manifest.anchor.seq < before:
        await check_not_held(env, name, log_id)
        raise Unavailable(f"log {name!r} has not dropped its trimmed segments yet")
    await collect_log(env, name, log_id=log_id)
    # Another worker may have made a spare of a file after the files were listed.
    await collect_log(env, name, log_id=log_id, files_only=True)
    for storage in manifest.storages:
        await scrub_objects(env.adapters.objects(storage), keys.log_prefix(log_id))


async def scrub_deleted(env: Environment, name: str) -> None:
    """Delete all data of the deleted logs of this name."""

    async def check_graves() -> None:
        manifest = (await env.catalog.load(name)).manifest
        for grave in manifest.graves if manifest else ():
            await check_not_held(env, name, grave.log_id)
            for storage in grave.storages:
                await scrub_objects(env.adapters.objects(storage), keys.log_prefix(grave.log_id))

    await check_graves()
    await finish_deletions(env, name)
    # An interrupted deletion has only now got its grave.
    await check_graves()


async def scrub_journals(env: Environment, token: str) -> None:
    """Have all LogStore nodes rid their files of sealed and trimmed segments.

    Calls with the same token ask about the same work, which each node begins at the first.
    """
    members = [
        Member(node=node.record.node, incarnation=node.record.incarnation)
        for node in await NodeRecords(env.catalog.store, env.runtime).all()
        if node.record.state is not NodeState.FORGOTTEN
    ]
    if members:
        store = env.adapters.segments(Kind.QUORUM, "")
        assert isinstance(store, HasJournals)
        await store.scrub(members, token)
