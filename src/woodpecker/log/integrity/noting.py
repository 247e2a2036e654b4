"""Notes the journals in the bucket, and adds the notes that older versions have left out."""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import count

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, notes, records
from woodpecker.log.integrity.notes import complete_anchor, write_note
from woodpecker.log.integrity.option_notes import BUCKET_S, note_options
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.manifest import Member
from woodpecker.log.rules.membership import NodeState

LOGS_AT_ONCE = 8
RETRY_MS, RETRY_LIMIT_MS = 10_000.0, 600_000.0


async def note_store(env: Environment) -> None:
    """Write the missing notes of all logs and journals. Raises: as ``note_log``."""
    await note_journals(env)
    await in_pool(partial(note_log, env), await env.catalog.names(), LOGS_AT_ONCE)
    # This comes last, because the logs reveal old metadata, which may lack journals.
    await confirm_journals(env)


async def are_all_journals_noted(env: Environment) -> bool:
    """Whether the bucket's list of journals is known to be complete [C630]. Raises: Unavailable."""
    objects = env.adapters.objects("")
    with suppress(NotFound):
        if records.decode_store_marker((await objects.get(keys.STORE_MARKER))[0]).notes_journals:
            return True
    return await objects.head(notes.ALL_JOURNALS) is not None


async def confirm_journals(env: Environment) -> None:
    """Note the registered journals, and that the store has no others [C630]."""
    if env.has_rights and not await are_all_journals_noted(env):
        await note_journals(env)
        await write_note(env, notes.ALL_JOURNALS, None)


async def note_log(env: Environment, name: str) -> None:
    """Write the missing notes of a log, if it exists. Raises: StaleMetadata, or a store's error."""
    with suppress(NotFound):
        manifest = await env.catalog.read(name)
        search = await env.staleness.check_log(manifest)
        await note_options(env, manifest)
        await complete_anchor(env, manifest, search.notes)


async def noted_journals(env: Environment) -> list[Member]:
    """Return the journals that the bucket remembers. Raises: Unavailable."""
    pages = env.adapters.objects("").list(notes.JOURNALS)
    return [
        member async for page in pages for info in page if (member := notes.noted_journal(info.key))
    ]


async def note_journals(env: Environment) -> None:
    """Note the registered journals, and delete the notes of forgotten and replaced ones [C582].

    The note of a journal without a record stays, because the metadata may be old.
    """
    if not env.has_rights:
        return
    noted = await noted_journals(env)
    for stored in await NodeRecords(env.catalog.store, env.runtime).all():
        record = stored.record
        member = Member(node=record.node, incarnation=record.incarnation)
        outdated = [journal for journal in noted if journal.node == record.node]
        if record.state is not NodeState.FORGOTTEN:
            outdated = [journal for journal in outdated if journal != member]
            if member not in noted:
                await write_note(env, notes.journal(member), None)
        if outdated:
            await env.adapters.objects("").delete([notes.journal(journal) for journal in outdated])


async def note_journals_patiently(env: Environment) -> None:
    """Note the journals as soon as the stores allow it."""
    for attempt in count(1):
        with suppress(WoodpeckerError):
            await note_journals(env)
            return
        await env.runtime.sleep_ms(min(RETRY_MS * attempt**2, RETRY_LIMIT_MS))


async def try_to_note_journals(env: Environment) -> None:
    """Note the journals if that is quick, and otherwise leave it to the next sweep."""
    with suppress(WoodpeckerError, TimeoutError):
        async with asyncio.timeout(BUCKET_S):
            await note_journals(env)
