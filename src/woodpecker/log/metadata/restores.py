"""Keeps writers, members and backups away from a store that a restore has filled only in part.

[C229] A restore marks its store as unfinished before it writes anything else, and as finished after
everything. A partial store may lack logs, channels and users, and would look like a healthy one.
"""

from woodpecker.errors import InvalidRequest
from woodpecker.log.formats import keys
from woodpecker.log.formats.records import decode_restore
from woodpecker.log.metadata.base import MetadataStore


async def refuse_unfinished_restore(store: MetadataStore) -> None:
    """Raise InvalidRequest if a restore into this store is running or has failed."""
    record = await store.get(keys.RESTORE)
    found = None if record is None else decode_restore(record.value, where=record.key)
    if found is None or found.is_finished:
        return
    if found.lacks:
        raise InvalidRequest(
            f"a restore into this store has not finished, because data is missing ({found.lacks[0]}): "
            "delete the store and restore another backup, or repeat the restore with --accept-loss"
        )
    if found.backup:
        raise InvalidRequest(
            "a restore into this store has not finished, because its users are not confirmed: check "
            "`woodpecker user list` and `woodpecker acl list`, and restore the same backup again "
            "with --confirm-users"
        )
    raise InvalidRequest(
        "a restore into this store has not finished, so it may lack logs, channels and users: wait "
        "for the restore, or, if it has failed, delete the store and restore again"
    )
