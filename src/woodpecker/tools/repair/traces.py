"""Looks for traces of the journals and the metadata that older versions did not note.

[C631] A log without notes may have used journals, unless its store keeps its metadata in SQLite,
which serves one machine, and shows no trace of them.

[C632] If nothing says where the metadata is, a repair adopts empty metadata only if it finds no
sign that the store uses another.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

from woodpecker.app.store.directory import SQLITE_FILE
from woodpecker.app.store.marker import store_at, store_id_in
from woodpecker.errors import Corrupt, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.integrity.evidence import keeper_of
from woodpecker.log.integrity.noting import are_all_journals_noted
from woodpecker.log.metadata.base import Clustered
from woodpecker.log.metadata.sqlite import SqliteMetadata
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.recovery_holds import HARMLESS
from woodpecker.tools.repair.inventory import take_inventory
from woodpecker.tools.repair.log_holds import Journals

# `woodpecker dev` keeps this file beside its store.
DEV_CLUSTER = "cluster.json"


async def may_have_had_journals(
    env: Environment, journals: Journals, unnoted: Sequence[Manifest]
) -> bool:
    """Whether logs of version 0.3.0, which noted no modes, may have used journals [C631]."""
    if not unnoted or keeper_of(env, Kind.QUORUM, "") is None:
        return False
    are_several = max(len(journals.expected), journals.count or 0) > HARMLESS
    if are_several or journals.are_counted:
        return are_several
    if not env.catalog.store.url.startswith("sqlite:"):
        return True
    if (directory := _directory(env)) and (directory.parent / DEV_CLUSTER).exists():
        return True
    for log in unnoted:
        # The repair of that log reports its damage.
        with suppress(Corrupt):
            if log.options.mode is Kind.QUORUM or await _ends_in_journals(env, log):
                return True
    return False


async def _ends_in_journals(env: Environment, log: Manifest) -> bool:
    """Whether the last segment lacks both the padding of a file and the end mark of objects."""
    found = await take_inventory(env, log)
    last = [segment for segment in found.copies if segment.id == found.last_id]
    if not last or found.last_id == found.last_filled or found.last_id < log.next_segment_id:
        return False
    return all(segment.is_rewritten and segment.kind is Kind.OBJECT for segment in last)


async def sign_of_other_metadata(env: Environment) -> str:
    """Say why this empty metadata is probably not the store's, or return "" [C632]."""
    store, store_id = env.catalog.store, await store_at(env.adapters.objects("")) or ""
    if (directory := _directory(env)) and (file := directory / SQLITE_FILE).exists():
        own = SqliteMetadata(file, env.runtime, read_only=True)
        try:
            # A damaged file is a real loss.
            with suppress(WoodpeckerError):
                if await store_id_in(own) == store_id:
                    return f"{file} holds it"
        finally:
            await own.close()
    if isinstance(store, Clustered) and (key := await store.find_marker(store_id)):
        return f"that etcd holds it under another prefix, with the key {key}"
    is_older = not await are_all_journals_noted(env)
    if is_older and is_billed(store.url) and not await store.list("meta/", limit=1):
        return "nothing shows that the bucket has ever held it"
    return ""


def _directory(env: Environment) -> Path | None:
    scheme, _, path = env.adapters.objects("").url.partition("://")
    return Path(unquote(path)).parent if scheme == "file" else None
