"""Compares a log or a channel that exists with what a restore would make.

A *difference* means that data of the backup is not there, and fails the restore. It is returned as
words that complete the sentence "It exists, and ...", or as "" if there is none. A *change* comes
from ordinary use, such as the progress of a consumer. It is kept, and reported in a warning.
"""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace

from woodpecker.errors import Corrupt
from woodpecker.log.client import Client
from woodpecker.log.cursor import ordinary_cursors
from woodpecker.log.environment import Environment
from woodpecker.log.formats.holds import holders_of as holders_in
from woodpecker.log.handle import Log
from woodpecker.log.integrity.large_objects import digest_of_parts, in_parts
from woodpecker.log.rules.manifest import Manifest
from woodpecker.streaming.core.backup.expiry import AgeLimits
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import holders_of, log_of
from woodpecker.streaming.core.tables.queues import finished_ranges
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
from woodpecker.streaming.node.read.lineage import open_lineage
from woodpecker.streaming.requests import Channel
from woodpecker.tools.backup.new_log import stored_digest
from woodpecker.tools.backup.stored_logs import StoredLog

_log = logging.getLogger("woodpecker.backup")


class Changes:
    """Collects the changes of the log or channel ``name``."""

    def __init__(self, kind: str, name: str, ages: AgeLimits) -> None:
        self._kind = kind
        self._name = name
        self._ages = ages
        self._parts: set[str] = set()

    def note(self, part: str) -> None:
        """Note what has changed, such as "cursors"."""
        self._parts.add(part)

    def age_difference(self, found_s: int | None, wanted_s: int | None) -> str:
        """Compare age limits. Only one that defeats ``--keep-expired`` is a difference."""
        if found_s == wanted_s:
            return ""
        if self._ages.must_remove(self._kind, self._name):
            return "has an age limit, which this restore was to remove"
        self._ages.forget(self._kind, self._name)
        self.note("age limit")
        return ""

    def warn(self) -> None:
        """Report the changes, if there are any."""
        if self._parts:
            _log.warning(
                "%s %r is left as it is, although it differs from the backup in its %s. To get "
                "the backup's, restore it under another name",
                self._kind, self._name, " and ".join(sorted(self._parts)),
            )  # fmt: skip


async def log_difference(
    env: Environment, found: Manifest, wanted: Manifest, copy: StoredLog, changes: Changes
) -> str:
    """Read a closed log in full. ``wanted`` is what importing ``copy`` with the same id would give."""
    if found.digest != wanted.digest:
        return "has other entries than the backup"
    if text := changes.age_difference(
        found.options.retention_age_s, wanted.options.retention_age_s
    ):
        return text
    # An import adapts these two to the store.
    options = replace(wanted.options, mode=found.options.mode, sealing=found.options.sealing)
    if (found.options, found.attributes) != (options, wanted.attributes):
        changes.note("settings")
    stored = await ordinary_cursors(env, found.log_id)
    if {
        cursor.name: (cursor.cursor.position, cursor.cursor.data)
        for cursor in stored
        if cursor.cursor
    } != {
        name: (min(cursor.position, copy.next_seq), cursor.data)
        for name, cursor in copy.cursors.items()
        if holders_in(name, cursor) is None
    }:
        changes.note("cursors")
    log = Log(env, found.name, found.log_id)
    objects = {obj.name: obj for obj in await log.objects.list()}
    if missing := copy.objects.keys() - objects.keys():
        return f"lacks the backup's object {min(missing)!r}"
    if objects.keys() - copy.objects.keys():
        changes.note("added objects")
    for name, extent in copy.objects.items():
        digest = await digest_of_parts(in_parts(env.runtime, extent.read, extent.size_bytes))
        if await stored_digest(env.runtime, log, objects[name]) != digest:
            return f"its object {name!r} differs from the backup's"
    try:
        await log.verify()
    except Corrupt as error:
        return f"is damaged ({error})"
    return ""


async def partitions_difference(
    client: Client, partitions: Sequence[Channel], wanted: Fold, changes: Changes
) -> str:
    """Read the archives of a restored topic, and compare its subscriptions with those in a fold."""
    env, verifiers = client.environment, dict[str, ArchiveVerifier]()
    records = StreamRecords(env.catalog.store, env.runtime)
    layout = await load_layout(records)
    holders = holders_of(layout)
    names = {name for _, name in (*wanted.subscriptions, *wanted.queues)}
    for partition in partitions:
        pchannel = holders.of(partition.pchannel, partition.vcid)
        try:
            if pchannel not in verifiers:
                log = await client.open_log(log_of(pchannel))
                lineage = await open_lineage(client, layout, pchannel, log)
                verifiers[pchannel] = ArchiveVerifier(lineage, records, env.runtime)
            await verifiers[pchannel].verify(partition.vcid, Verified())
        except Corrupt as error:
            return f"is damaged ({error})"
        found = _progress(await verifiers[pchannel].fold(), partition.vcid)
        # The service may since have extended a subscription to a partition that lacked it.
        if found.keys() - names or not _progress(wanted, partition.vcid).items() <= found.items():
            changes.note("subscriptions")
    return ""


def _progress(fold: Fold, vcid: int) -> Mapping[str, object]:
    found: dict[str, object] = {}
    for key in fold.subscriptions.keys_of(vcid):
        found[key[1]] = fold.subscriptions[key].acknowledged
    for key in fold.queues.keys_of(vcid):
        found[key[1]] = fold.queues[key].first, finished_ranges(fold.queues[key])
    return found


def advice(kind: str, old: str, count: int | None, newer: int = 0) -> str:
    """Say how to restore a log or channel whose name is taken, and what a deletion would lose.

    Args:
        count: how many entries or offsets it has, if that is known. Not every offset has a message.
        newer: how many of those the backup is known to lack.
    """
    singular, many = ("entry", "entries") if kind == "log" else ("offset", "offsets")
    lost = (
        f"all its {many}" if count is None else f"its {count:,} {singular if count == 1 else many}"
    )
    lost += f" ({newer:,} newer than the backup)" if newer else ""
    lost += "" if kind == "log" else ", their messages"
    rest = "the positions of its consumers"
    if kind == "log":
        rest = "its cursors and objects, which include the snapshots of all replicas in it"
    return (
        f"Restore under another name with --{kind} {old}=NAME. If you delete it first instead, "
        f"you lose {lost} and {rest}, and get back only what this backup has"
    )
