"""Finds the logs whose manifests are stale, and those that the metadata does not know at all."""

from dataclasses import replace
from typing import NamedTuple

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys, notes, records
from woodpecker.log.formats.endmark import is_mark_size
from woodpecker.log.integrity.evidence import keeper_of
from woodpecker.log.integrity.notes import name_notes, read_note
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest, Options
from woodpecker.log.rules.staleness import StaleMetadata, is_reservation, known_ids
from woodpecker.tools.repair.adopting import (
    is_current,
)
from woodpecker.tools.repair.log_holds import Journals
from woodpecker.tools.repair.report import Findings
from woodpecker.tools.repair.traces import may_have_had_journals

LOGS_AT_ONCE = 8
NO_TRACE = (
    "some logs have no note of their mode, and nothing suggests that this store had journals. If it "
    "had, start them and repair with --journals COUNT before anybody writes"
)
UNLISTED = (
    "whether the store has journals that this metadata lacks. If you have restored it from a "
    "snapshot, repeat the repair with --journals COUNT"
)


class OldLog(NamedTuple):
    """A log to repair. If it ``is_new`` to the metadata, its manifest is a note or a guess.

    Attributes:
        may_use_journals: it has no notes, and its store may have had journals.
    """

    manifest: Manifest
    is_new: bool
    may_use_journals: bool = False


def generated_name(log_id: str) -> str:
    """Return the name for a log whose own is lost or taken."""
    return f"recovered-{log_id}"


async def check_all(env: Environment) -> None:
    """Check every log and every noted name, without listing the bucket. Raises: StaleMetadata."""
    named = await name_notes(env, notes.NAMES)
    manifests = await all_manifests(env)
    await in_pool(env.staleness.check_log, [m for m in manifests if not m.deleting], LOGS_AT_ONCE)
    for log_id in sorted(set(named).difference(*map(known_ids, manifests))):
        await env.staleness.check_noted(named[log_id])


async def all_manifests(env: Environment) -> list[Manifest]:
    """Return the manifests and tombstones without checking them. Raises: Corrupt, Unavailable."""
    found: list[Manifest] = []
    start_after = ""
    while page := await env.catalog.store.list(keys.LOGS, start_after=start_after):
        found += [records.decode_manifest(record.value, where=record.key) for record in page]
        start_after = page[-1].key
    return found


async def find_old_logs(
    env: Environment, findings: Findings, *, accept_loss: bool, count: int | None
) -> list[OldLog]:
    """Return the logs to repair. Known ones come first, because a deleted one frees its name."""
    # The data is listed first, so that a log that is being created does not look unknown [L37].
    with_data, is_shared = await _logs_with_data(env)
    named = await name_notes(env, notes.NAMES)
    manifests = await all_manifests(env)
    known = {log_id for manifest in manifests for log_id in known_ids(manifest)}
    journals = await Journals.load(env, count)
    on_nodes = {log_id for log_id, name in with_data.items() if name}
    living = [manifest for manifest in manifests if not manifest.is_tombstone]
    unnoted = [manifest for manifest in living if manifest.log_id not in named]
    if not is_shared:
        nameless = sorted(with_data.keys() - named.keys() - known)
        unnoted += [_guess(env, log_id, None, with_data[log_id]) for log_id in nameless]
    are_possible = await may_have_had_journals(env, journals, unnoted)
    unknown = {manifest.log_id for manifest in unnoted} if are_possible else set()
    checks = _Checks(env, findings, journals, on_nodes, unknown, accept_loss=accept_loss)
    verdicts = await in_pool(checks.is_stale, living, LOGS_AT_ONCE)
    old = [
        OldLog(manifest, is_new=False)
        for manifest, bad in zip(living, verdicts, strict=True)
        if bad
    ]
    for log_id in sorted({*with_data, *named} - known):
        noted = await read_note(env, named[log_id]) if log_id in named else None
        if noted is not None and await checks.is_stale(noted, named[log_id]):
            old.append(OldLog(noted, is_new=True))
        elif log_id in with_data and noted is None and is_shared:
            findings.unknown.append(
                f"whether the data under {log_id}/ is another store's. It stays"
            )
        elif log_id in with_data:
            guess = _guess(env, log_id, noted, with_data[log_id])
            if log_id in unknown:
                guess = replace(guess, awaited=journals.expected)
            old.append(OldLog(guess, is_new=True))
    is_old = bool(old) or not await is_current(env)
    if is_old and unnoted and not (unknown or journals.are_counted):
        findings.warnings.append(NO_TRACE)
    old += checks.doubtful(old, is_old=is_old)
    old = [log._replace(may_use_journals=log.manifest.log_id in unknown) for log in old]
    return await _without_losers(env, old)


class _Checks:
    """Checks logs for one repair, and remembers those whose journals have not answered."""

    def __init__(
        self,
        env: Environment,
        findings: Findings,
        journals: Journals,
        on_nodes: set[str],
        unknown: set[str],
        *,
        accept_loss: bool,
    ) -> None:
        self._env = env
        self._findings = findings
        self._journals = journals
        self._on_nodes = on_nodes
        self._unknown = unknown
        self._accept_loss = accept_loss
        self._unanswered: list[tuple[OldLog, bool]] = []
        self._uncounted: list[OldLog] = []

    async def is_stale(self, manifest: Manifest, note: str = "") -> bool:
        """Check a stored manifest, or the one from the ``note`` of a name that the metadata lacks."""
        is_unknown = manifest.log_id in self._unknown
        try:
            search = await self._env.staleness.check_log(
                manifest,
                is_thorough=True,
                asks_journals=is_unknown or manifest.log_id in self._on_nodes,
            )
            if note:
                await self._env.staleness.check_noted(note)
        except StaleMetadata:
            return True
        except WoodpeckerError as error:
            self._findings.problems.append(f"log {manifest.name!r} cannot be checked: {error}")
            return False
        kind, storage = search.locations[0]
        if kind is Kind.FILE and keeper_of(self._env, kind, storage) is None:
            self._cannot_check(manifest)
        elif manifest.deleting or any(key.kind == notes.DELETED for key in search.notes):
            return False
        elif search.has_journals or is_unknown:
            log, has_used = OldLog(manifest, is_new=bool(note)), search.has_journals
            if self._journals.missing(manifest, search.answered, has_used=has_used, is_old=False):
                self._unanswered.append((log, bool(note) or search.may_have_switched))
            elif not self._journals.are_counted:
                self._uncounted.append(log)
        return False

    def doubtful(self, stale: list[OldLog], *, is_old: bool) -> list[OldLog]:
        """Return the logs that count as stale for lack of journals [C582].

        Journals that are merely down must not close a log while nothing else suggests old metadata.
        """
        found, taken = [], {old_log.manifest.log_id for old_log in stale}
        for log, is_refused in self._unanswered:
            if not (is_old or (is_refused and self._accept_loss)):
                self._cannot_check(log.manifest)
            elif log.manifest.log_id not in taken:
                found.append(log)
        if is_old:
            found += [
                old_log for old_log in self._uncounted if old_log.manifest.log_id not in taken
            ]
        elif self._uncounted:
            self._findings.unknown.append(UNLISTED)
        return found

    def _cannot_check(self, log: Manifest) -> None:
        (self._findings.unknown if self._accept_loss else self._findings.problems).append(
            f"log {log.name!r} cannot be checked without its LogStore nodes or its --buffer"
        )


async def is_placeholder(env: Environment, manifest: Manifest) -> bool:
    """Whether a closed log shows no data. Its note may be that of a creation that lost a race."""
    if not manifest.awaits_journals or manifest.next_segment_id:
        return False
    return not (await env.staleness.search(manifest, is_thorough=True)).found


async def _without_losers(env: Environment, logs: list[OldLog]) -> list[OldLog]:
    """Leave out the placeholders whose names other logs claim."""
    claimed = {log.manifest.name for log in logs if log.is_new}
    return [
        log
        for log in logs
        if log.manifest.name not in claimed or not await is_placeholder(env, log.manifest)
    ]


def _guess(env: Environment, log_id: str, noted: Manifest | None, name_on_nodes: str) -> Manifest:
    if noted is not None:
        # An import that may be incomplete must not pass for the whole log.
        return replace(noted, name=generated_name(log_id)) if is_reservation(noted) else noted
    mode = Kind.QUORUM if name_on_nodes else env.adapters.default_kind
    return Manifest(
        name=name_on_nodes or generated_name(log_id),
        log_id=log_id,
        created_at_ms=env.runtime.now_us() // 1000,
        options=Options(mode=mode, sealing=env.default_sealing),
    )


async def _logs_with_data(env: Environment) -> tuple[dict[str, str], bool]:
    """Return the ids, with the names that nodes know, and whether other stores use this bucket."""
    found: dict[str, str] = {}
    deleted, is_shared = set(), False
    async for page in env.adapters.objects("").list(""):
        for info in page:
            top, key, note = (
                info.key.split("/")[0],
                keys.parse_object(info.key),
                notes.parse(info.key),
            )
            is_shared |= info.key.startswith(keys.STORAGE_MARKERS)
            if note is not None and note.kind == notes.DELETED:
                deleted.add(top)
            elif note or (key and not (isinstance(key, keys.BlockKey) and is_mark_size(info.size))):
                found[top] = ""
    for kind in (Kind.FILE, Kind.QUORUM):
        if (keeper := keeper_of(env, kind, "")) is not None:
            found |= await keeper.log_names()
    return {log_id: name for log_id, name in found.items() if log_id not in deleted}, is_shared
