"""Repairs a whole store: first its logs, then the streaming service, and last a lost marker."""

from dataclasses import replace
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import with_retries
from woodpecker.errors import Conflict, InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.integrity.noting import confirm_journals
from woodpecker.log.integrity.option_notes import list_options, newest_options
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.serials import raise_serial
from woodpecker.log.rules.commands import BuryLog, OpenWriter, Ownership, RepairLog
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.tools.backup.core import relinking
from woodpecker.tools.copies import Copy, left_behind
from woodpecker.tools.repair.adopting import (
    adopt,
    check_endpoints,
    is_current,
    refuse_second,
    refuse_unfamiliar,
)
from woodpecker.tools.repair.finding import (
    OldLog,
    all_manifests,
    find_old_logs,
    generated_name,
    is_placeholder,
)
from woodpecker.tools.repair.holds import find_holds
from woodpecker.tools.repair.log_holds import (
    Journals,
    JournalsMissing,
    clear_lifted,
    pause_retention,
)
from woodpecker.tools.repair.log_plan import LogPlan, plan_log
from woodpecker.tools.repair.open_segments import close_segments, plan_closing
from woodpecker.tools.repair.rebuilding import Rebuilding, fence_empty_end
from woodpecker.tools.repair.replicas import relist_for_channels, relist_snapshots
from woodpecker.tools.repair.report import Findings
from woodpecker.tools.repair.service import plan_service, repair_service, stop_service

TRIES = 4
UNKNOWN = (
    *left_behind(Copy.REPAIR),
    "options that version 0.4.0 or older changed, or that were changed while the bucket was down",
    "later positions of cursors. Readers may repeat entries, and new cursors are gone",
    "unsealed entries in another machine's buffer",
    "logs that never had an entry, and trims that had not yet removed a segment",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairPlan:
    """The logs that a repair would change, and what it would report."""

    logs: list[OldLog]
    findings: Findings
    accept_loss: bool
    adopts: bool = False
    journals: int | None = None
    confirms_users: bool = False


async def plan_repair(
    env: Environment,
    *,
    accept_loss: bool = False,
    new_metadata: bool = False,
    journals: int | None = None,
    confirms_users: bool = False,
) -> RepairPlan:
    """Compare the metadata with the data, without writing anything.

    Args:
        new_metadata: adopt this metadata even if the store has used another [C583].
        journals: how many journals the store had, which older versions did not note [C630].
        confirms_users: the stored users are valid, where the bucket has no note of that [C1013].
    """
    if not env.has_rights:
        raise InvalidRequest(f"a repair needs credentials for {env.url}")
    await env.require_whole()
    findings = Findings(warnings=await check_endpoints(env))
    if not new_metadata:
        await refuse_unfamiliar(env)
    logs = await find_old_logs(env, findings, accept_loss=accept_loss, count=journals)
    for log in logs:
        findings.add(await _plan_one(env, log, accept_loss=accept_loss, count=journals))
    names = {log.manifest.name for log in logs}
    current = [other for other in await all_manifests(env) if other.name not in names]
    for manifest in current:
        findings.add(await relist_snapshots(env, manifest, dry_run=True))
    if not findings.problems:
        findings.add(await plan_closing(env, current))
        findings.add(await relist_for_channels(env, current, dry_run=True))
    try:
        findings.add(
            await plan_service(
                env, names, is_blocked=bool(findings.problems), confirms_users=confirms_users
            )
        )
    except StaleMetadata:
        # Logs without a name may be the service's, which shows only once they are repaired.
        if not logs:
            raise
    if adopts := new_metadata or not await is_current(env):
        findings.changes.append(
            f"{env.catalog.store.url} becomes the store's metadata, and any other is refused from then on"
        )
    if findings.changes and not new_metadata:
        await refuse_second(env)
    findings.holds = await find_holds(env)
    return RepairPlan(
        logs=logs,
        findings=_with_unknown(findings),
        accept_loss=accept_loss,
        adopts=adopts,
        journals=journals,
        confirms_users=confirms_users,
    )


async def apply_repair(env: Environment, plan: RepairPlan) -> Findings:
    """Repair the store, and report what was done. It can be cancelled and repeated [L42]."""
    if env.read_only:
        raise InvalidRequest("this client was opened read_only=True: nothing can be repaired")
    findings = Findings(warnings=await check_endpoints(env))
    # The store may have changed while the operator was reading the plan.
    logs = await find_old_logs(env, findings, accept_loss=plan.accept_loss, count=plan.journals)
    may_use = any(log.is_new and log.manifest.awaits_journals for log in logs)
    await stop_service(env, [log.manifest.name for log in logs], may_use=may_use)
    if logs or plan.findings.changes:
        for manifest in await all_manifests(env):
            await pause_retention(env, manifest)
    for log in logs:
        attempt = partial(_repair_log, env, log, accept_loss=plan.accept_loss, count=plan.journals)
        try:
            # Nodes and background workers go on sealing the segments that they know.
            findings.add(await with_retries(env.runtime, attempt, Conflict, NotFound, tries=TRIES))
        except WoodpeckerError as error:
            findings.problems.append(str(error))
    await clear_lifted(env)
    if not findings.problems:
        if plan.accept_loss and await is_current(env):
            await (await Journals.load(env)).give_up()
        if plan.journals is not None:
            await confirm_journals(env)
        if logs or plan.findings.changes:
            findings.add(await close_segments(env, await all_manifests(env)))
        for manifest in await all_manifests(env):
            findings.add(await relist_snapshots(env, manifest, dry_run=False))
        findings.add(
            await repair_service(
                env, accept_loss=plan.accept_loss, confirms_users=plan.confirms_users
            )
        )
        findings.add(await relist_for_channels(env, await all_manifests(env), dry_run=False))
    # LogStore nodes need the marker to start, so it is also written if something is left to do.
    if plan.adopts:
        await adopt(env)
        findings.changes.append(f"{env.catalog.store.url} is now the store's metadata")
    findings.holds = await find_holds(env)
    return _with_unknown(findings)


def _with_unknown(findings: Findings) -> Findings:
    if findings.changes:
        findings.unknown[:0] = UNKNOWN
    return findings


async def _plan_one(
    env: Environment, log: OldLog, *, accept_loss: bool, count: int | None
) -> Findings:
    try:
        plan = await plan_log(
            env,
            log.manifest,
            accept_loss=accept_loss,
            count=count,
            may_use_journals=log.may_use_journals,
        )
    except JournalsMissing as error:
        is_closed = log.manifest.awaits_journals and not log.is_new
        text = f"log {log.manifest.name!r} is closed until its journals answer"
        return Findings(changes=[] if is_closed else [text], problems=[str(error)])
    except WoodpeckerError as error:
        return Findings(problems=[str(error)])
    return _with_losses(_describe(log, plan), plan)


def _with_losses(change: str, plan: LogPlan) -> Findings:
    warnings = [f"--accept-loss may lose acknowledged entries: {loss}" for loss in plan.given_up]
    return Findings(changes=[change], unknown=plan.given_up, warnings=warnings)


def _describe(log: OldLog, plan: LogPlan) -> str:
    what = f"log {plan.base.name!r}"
    if plan.is_deleted:
        return f"{what} is deleted again"
    verb = "returns" if log.is_new else "is rolled forward"
    count = len(plan.links)
    return f"{what} {verb} with {count} segment{'s' * (count != 1)} from seq {plan.start[0]} on"


async def _repair_log(
    env: Environment, log: OldLog, *, accept_loss: bool, count: int | None
) -> Findings:
    # The client's own catalog would refuse the stale manifest.
    catalog, old = Catalog(env.catalog.store, env.runtime), log.manifest
    stored = (await catalog.load(old.name)).manifest
    if stored and stored.deleting and not stored.is_tombstone and stored.log_id != old.log_id:
        # This deletion must have finished, because the name was used again.
        stored = await _bury(env, catalog, stored)
    if stored is not None and stored.log_id != old.log_id and await is_placeholder(env, stored):
        old = replace(old, awaited=stored.awaited)
    elif stored is not None and not stored.is_tombstone and stored.log_id != old.log_id:
        old = replace(old, name=generated_name(old.log_id))
        stored = (await catalog.load(old.name)).manifest
    if stored is not None and stored.log_id == old.log_id:
        old = stored
    make_plan = partial(
        plan_log,
        env,
        old,
        accept_loss=accept_loss,
        count=count,
        may_use_journals=log.may_use_journals,
    )
    try:
        plan = await make_plan()
    except JournalsMissing:
        if old.name == log.manifest.name and not (
            old.deleting or (stored and stored.awaits_journals)
        ):
            await (await Journals.load(env)).close_log(catalog, stored, old)
        raise
    if plan.is_deleted or old.is_tombstone:
        if old is stored and not old.is_tombstone:
            await _bury(env, catalog, old)
        return Findings(changes=[f"log {old.name!r} is deleted again"])
    if await fence_empty_end(env, old, plan, accept_loss=accept_loss):
        plan = await make_plan()
    new = await Rebuilding(env, plan, accept_loss=accept_loss).run()
    new = relinking.with_returned(old, new, [link.segment for link in plan.links])
    await pause_retention(env, new)
    await catalog.change(new.name, RepairLog(stale=stored, manifest=new))
    if noted := newest_options(await list_options(env, new.log_id)):
        await raise_serial(catalog.store, env.runtime, keys.OPTIONS + new.log_id, noted.number)
    env.hub.moved(new.log_id)
    # The end of a recovered quorum segment may be on one node only.
    await drop_trimmed(env, new.name, log_id=new.log_id)
    await seal_log(env, new.name, log_id=new.log_id)
    text = f"log {new.name!r} begins at seq {new.trim_point}, and its next seq is {new.next_seq}"
    return _with_losses(text, plan)


async def _bury(env: Environment, catalog: Catalog, old: Manifest) -> Manifest:
    """Write the tombstone again. The first deletion has fenced the writer."""
    token = env.runtime.token()
    command = OpenWriter(log_id=old.log_id, seen_epoch=old.epoch, token=token, to_delete=True)
    taken = await catalog.change(old.name, command)
    owner = Ownership(log_id=old.log_id, epoch=taken.epoch, token=token)
    now_ms = env.runtime.now_us() // 1000
    return await catalog.change(old.name, BuryLog(owner=owner, now_ms=now_ms, forced=True))
