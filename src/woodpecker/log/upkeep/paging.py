"""Keeps the manifest small by moving old segments into pages, and old pages into higher pages."""

from woodpecker.errors import Conflict
from woodpecker.log.environment import Environment
from woodpecker.log.rules.commands import SpillPage
from woodpecker.log.rules.manifest import Manifest, PageRef
from woodpecker.log.rules.retention import fold_due, spill_due


async def spill(env: Environment, name: str, *, log_id: str | None = None) -> int:
    """Write the pages that are due, and return their number.

    If another change wins the race, the unused page stays until the next sweep.

    Raises: NotFound, Unavailable, OutcomeUnknown.
    """
    count = 0
    while True:
        manifest = await env.catalog.read(name, log_id=log_id)
        if (page := await write_due_page(env, manifest)) is None:
            return count
        try:
            await env.catalog.change(name, SpillPage(log_id=manifest.log_id, page=page))
        except Conflict:
            continue  # trimmed, or spilled by another worker
        env.hub.moved(manifest.log_id)
        count += 1


async def write_due_page(env: Environment, manifest: Manifest) -> PageRef | None:
    """Write the next page that is due, if any, without changing the manifest."""
    history = env.history(manifest)
    if segments := spill_due(manifest):
        return await history.store_page(manifest.log_id, 0, segments)
    if (run := fold_due(manifest)) is None:
        return None
    level, first, end = run
    return await history.store_page(manifest.log_id, level + 1, manifest.pages[first:end])
