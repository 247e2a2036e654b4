"""Creates a log whose seqs continue those of another, for a split or a restored channel."""

from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log
from woodpecker.log.integrity.notes import note_import
from woodpecker.log.rules.commands import ImportLog
from woodpecker.log.rules.manifest import Anchor, Manifest


async def create_continuation(
    env: Environment, name: str, parent: Manifest, seq: int, *, log_id: str = ""
) -> Log:
    """Create an empty log that begins at ``seq``, with the options and storages of ``parent``.

    It looks like a log that was trimmed up to there, and does not refer to the parent.

    Raises: AlreadyExists, NotFound (it was deleted meanwhile), Unavailable, OutcomeUnknown.
    """
    manifest = Manifest(
        name=name,
        log_id=log_id or env.runtime.token(),
        created_at_ms=env.runtime.now_us() // 1000,
        epoch=1,
        options=parent.options,
        attributes=parent.attributes,
        storages=parent.storages,
        storage=parent.storage,
        next_seq=seq,
        anchor=Anchor(seq=seq),
        trim_point=seq,
    )
    await env.catalog.change(name, ImportLog(log_id=manifest.log_id, manifest=manifest))
    await note_import(env, manifest)
    return Log(env, name, manifest.log_id)


def is_unused_continuation(manifest: Manifest) -> bool:
    """Return whether a log was created by ``create_continuation`` and never written to."""
    return not manifest.is_tombstone and manifest.next_seq > 0 and manifest.next_segment_id == 0
