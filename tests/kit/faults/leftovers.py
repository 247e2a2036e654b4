"""I9 by a plain look at the store: after garbage collection nothing is left over, nothing is missing."""

from collections.abc import Callable

import woodpecker as wp
from woodpecker.errors import InvalidRequest
from woodpecker.log.formats import keys, notes
from woodpecker.log.formats.endmark import is_mark_size
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest


async def leftovers(client: wp.Client, name: str, fail: Callable[[str, str], None]) -> None:
    """Compare what the store holds with what the manifest names; the log must be at rest."""
    env = client.environment
    manifest = await env.catalog.read(name)
    segments = [segment async for segment in env.segments(manifest)]
    named = {segment.sealed.key for segment in segments if segment.sealed is not None}
    named |= {page.key for page in manifest.pages}
    named |= {page.key async for page in env.history(manifest).inner_pages(manifest)}
    named |= {key for key in (manifest.register_key, manifest.anchor.register_key) if key}
    in_blocks = {segment.id for segment in segments if not segment.is_rewritten}
    stored: set[str] = set()
    async for page in env.adapters.objects("").list(keys.log_prefix(manifest.log_id)):
        for info in page:
            found = keys.parse_object(info.key)
            if isinstance(found, keys.BlockKey):
                if found.segment_id not in in_blocks and not is_mark_size(info.size):
                    fail("I9", f"block {info.key} of a segment that needs it no more")
            elif not _is_wanted_note(manifest, info.key):
                stored.add(info.key)
    for key in sorted(stored - named):
        fail("I9", f"object {key} that nothing names")
    for key in sorted(named - stored):
        fail("I9", f"object {key} is named and missing")
    try:
        buffer = env.adapters.segments(Kind.FILE, "")
    except InvalidRequest:
        return
    for segment_id, token in await buffer.held(manifest.log_id):
        # of a segment that was never opened: it stays until its number has been used by another
        if segment_id not in in_blocks and segment_id < manifest.next_segment_id:
            fail("I9", f"file of segment {segment_id} ({token}) that nothing needs any more")


def _is_wanted_note(manifest: Manifest, key: str) -> bool:
    note = notes.parse(key)
    return note is not None and (note.kind != notes.ANCHOR or key == notes.anchor(manifest))
