"""Brings the streaming service's records up to its logs, once those have been repaired.

The service is stopped before the first change, and resumed after the last [C452]. Every record is
derived from the logs, so an interrupted repair can simply be repeated. Offsets, subscriptions and
transactions are stored in the logs, and need no repair.
"""

from collections.abc import Collection, Container, Iterator
from dataclasses import replace

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import first_few
from woodpecker.errors import Conflict
from woodpecker.log.environment import Environment
from woodpecker.log.handle import Log
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import may_be_used
from woodpecker.log.rules.staleness import stale_error
from woodpecker.log.write.takeover import take_over
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.channels import VCID_BLOCK
from woodpecker.streaming.core.backup.adoption import RestoredLog, Stage
from woodpecker.streaming.core.backup.history import term_after_restore
from woodpecker.streaming.core.backup.notes import keeping_age, with_ids
from woodpecker.streaming.core.backup.repairing import recovered_counters
from woodpecker.streaming.core.backup.stamps import stamps_in
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.channels.protection import with_protection
from woodpecker.streaming.core.channels.recovering import UNKNOWN_SOURCE
from woodpecker.streaming.core.cluster.election import NOBODY
from woodpecker.streaming.core.features import CATALOG_SNAPSHOT
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.records import (
    Assignment,
    CatalogHead,
    CoordinatorRecord,
    Counters,
    Features,
    Life,
    VchannelRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord, holders_of
from woodpecker.streaming.metadata.layout import change_layout
from woodpecker.streaming.metadata.notes import notes_of
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.restore import Restoring
from woodpecker.tools.repair.broadcasts import BroadcastRecovery
from woodpecker.tools.repair.logins import check_users, plan_logins, secure_logins
from woodpecker.tools.repair.report import Findings
from woodpecker.tools.repair.service_evidence import examine_service
from woodpecker.tools.repair.service_survey import (
    LOGS_AT_ONCE,
    Survey,
    is_nameless,
    service_manifests,
    survey_service,
)

RECORDS_AT_ONCE = 64
RESUME = "the streaming service resumes, with a new leader for each log"
STAYS_STOPPED = "the streaming service stays stopped until a later repair finds no problems"
REBUILD = "the service's topics, splits and checkpoints are recovered from the repaired logs"
NEW_IDS = (
    "Kafka's ids for the cluster, its topics and brokers. They change if the metadata lacked them"
)


async def plan_service(
    env: Environment,
    repaired: Collection[str],
    *,
    is_blocked: bool = False,
    confirms_users: bool = False,
) -> Findings:
    """Describe the repair, and write nothing. The logs in ``repaired`` cannot be read yet.

    Args:
        is_blocked: some log cannot be repaired yet, which keeps the service stopped.
        confirms_users: as for ``repair_service``.
    """
    findings = await _plan_service(env, repaired)
    if RESUME in findings.changes and not (is_blocked or confirms_users):
        findings.add(unconfirmed := await check_users(env))
        is_blocked = bool(unconfirmed.problems)
    if is_blocked and RESUME in findings.changes:
        findings.changes = [*await plan_logins(env, is_old=True), STAYS_STOPPED]
    return findings


async def _plan_service(env: Environment, repaired: Collection[str]) -> Findings:
    if any(map(may_be_used, repaired)):
        logins = await plan_logins(env, is_old=True)
        return Findings(changes=[*logins, REBUILD, RESUME])
    stamps = stamps_of(env)
    if await stamps.find_problem():
        survey, is_old = await survey_service(env), True
    else:
        survey, is_old = await examine_service(env)
        # Without this, an empty and open service would take the place of one that had no stamps.
        is_old |= survey.has_nameless and not stamps_in(stamps.keys)
    findings = Findings(changes=await plan_logins(env, is_old=is_old))
    findings.add(
        _findings(survey) if is_old or findings.changes else Findings(problems=survey.problems)
    )
    return findings


async def stop_service(
    env: Environment, repaired: Collection[str], *, may_use: bool = False
) -> None:
    """Stop the service if it is old, or uses any of these logs, whose repair would hide that.

    Args:
        may_use: one of them has no name and cannot be read yet, so it may be the service's.
    """
    is_used = any([may_be_used(name) or await is_nameless(env, name) for name in repaired])
    if is_used or may_use or await stamps_of(env).find_problem():
        await _stop(env)


async def repair_service(
    env: Environment, *, accept_loss: bool = False, confirms_users: bool = False
) -> Findings:
    """Repair the service if it needs that. It stays stopped if problems remain.

    Args:
        accept_loss: resume it without the logs that cannot be read.
        confirms_users: resume it with the stored users, if the bucket has no note of them.
    Raises: Unavailable, OutcomeUnknown, Conflict: repeat the repair.
    """
    stamps = stamps_of(env)
    if not await stamps.find_problem() and not (plan := await plan_service(env, ())).changes:
        return plan
    await _stop(env)
    await _close_segments(env)
    survey = await survey_service(env)
    if survey.problems and not accept_loss:
        advice = "the service stays stopped. With --accept-loss, it resumes without those logs"
        return Findings(problems=[*survey.problems, advice])
    if not confirms_users and (unconfirmed := await check_users(env)).problems:
        return unconfirmed
    records = StreamRecords(env.catalog.store, env.runtime)
    of_broadcasts = await BroadcastRecovery(env, records, survey).run(accept_loss=accept_loss)
    term = await _fence(env, records, survey)
    await _store_logs(env, records, survey, term)
    protected = await notes_of(env).protected()
    # The new term alone exceeds every leader epoch. A later repair finds it in the logs, but could
    # not know what a lost record has added to it.
    channels = {
        name: replace(keeping_age(_protected(record, protected), survey.defaults), epoch=0)
        for name, record in (survey.before | survey.channels).items()
    }

    async def store_channel(name: str) -> None:
        await _put(records, codec.VCHANNELS.key(name), channels[name])

    changed = {name for name, channel in channels.items() if channel != survey.before.get(name)}
    # The new head has no intents.
    changed.update(channels.keys() & {intent.name for intent in survey.head.intents})
    await in_pool(store_channel, sorted(changed), RECORDS_AT_ONCE)
    findings = of_broadcasts
    findings.add(_findings(survey))
    findings.unknown += await _store_settings(records, survey)
    # These do not keep the service stopped, because only a running one can promote or delete them.
    findings.problems += [
        f"the service resumes, but the mirrored topic {name!r} has lost its source and copies "
        "nothing more. Promote it, or delete it and mirror it again"
        for name in _mirrors_without_source(survey)
    ]
    if not accept_loss:
        findings.problems += [
            f"the service resumes, but has lost {text}" for text in _without_notes(survey)
        ]
    await stamps.resume_service()
    notes = notes_of(env)
    await notes.if_possible(notes.update())
    return findings


def _protected(topic: VchannelRecord, noted: Container[int]) -> VchannelRecord:
    """Return the record with the protection that the bucket has noted [C1014]."""
    if topic.vcid not in noted or topic.state is not Life.ACTIVE:
        return topic
    return replace(topic, attributes=with_protection(topic.attributes))


async def _store_settings(records: StreamRecords, survey: Survey) -> list[str]:
    """Bring back what the bucket has noted [C602], and return what stays unknown."""
    if survey.defaults != survey.old_defaults:
        await _put(records, codec.TOPIC_DEFAULTS, survey.defaults)
    if (noted := survey.noted.kafka) is None:
        # A member may have chosen new ones already, between two repairs.
        return [NEW_IDS]
    await records.change(codec.KAFKA_BROKERS, lambda found: with_ids(found, noted) or noted)
    return []


async def _stop(env: Environment) -> None:
    error = stale_error("a repair of the streaming service has not finished", where=env.url)
    await stamps_of(env).stop_service(str(error))
    # Members may start before the repair has ended.
    await secure_logins(env)


async def _close_segments(env: Environment) -> None:
    """Make the last acknowledged entries readable, which journals hide until a takeover [C606]."""

    async def close(log: Manifest) -> None:
        if log.open_segment is not None and log.open_segment.kind is Kind.QUORUM:
            await take_over(env, log.name, claim=log.claim, log_id=log.log_id)

    await in_pool(close, list((await service_manifests(env)).values()), LOGS_AT_ONCE)


async def _put[R](records: StreamRecords, key: codec.Key[R], record: R) -> None:
    await records.change(key, lambda _: record)


async def _fence(env: Environment, records: StreamRecords, survey: Survey) -> int:
    """Skip all epochs, terms and ids that the lost metadata may have given out [C130]."""
    terms = [log.term for log in survey.logs.values()]
    terms += [pchannel.term for pchannel in survey.pchannels.values()]
    if coordinator := (await records.load(codec.COORDINATOR)).record:
        terms.append(coordinator.epoch)
    terms.append(survey.head.floors.epoch)
    holders = holders_of(survey.layout)
    for channel in survey.before.values():
        holder = survey.pchannels.get(holders.of(channel.pchannel, channel.vcid))
        terms.append(channel.epoch + (holder.term if holder else 0))
    term = term_after_restore(terms, env.runtime.now_us())
    await _put(records, codec.COORDINATOR, CoordinatorRecord(epoch=term, holder=NOBODY, address=""))

    stored = ((await records.load(codec.FEATURES)).record or Features()).level
    level = max([stored, *(log.level for log in survey.logs.values())])
    if level > stored:
        await _put(records, codec.FEATURES, Features(level=level))
    if level >= CATALOG_SNAPSHOT:
        # A head without pages makes the next coordinator list the records.
        head = CatalogHead(epoch=term, floors=survey.head.floors, removing=survey.head.removing)
        await _put(records, codec.CATALOG_HEAD, head)

    def skipped(found: Counters | None) -> Counters:
        counters = recovered_counters(found or Counters(), survey.logs)
        return replace(counters, next_vcid=max(counters.next_vcid, term * VCID_BLOCK))

    await records.change(codec.COUNTERS, skipped)
    return term


async def _store_logs(env: Environment, records: StreamRecords, survey: Survey, term: int) -> None:
    def with_splits(found: LayoutRecord) -> LayoutRecord:
        if found not in (survey.old_layout, survey.layout):
            raise Conflict("a member has split a log during the repair: run the repair again")
        return survey.layout

    async def store(name: str) -> None:
        record = survey.pchannels[name]
        if name in survey.checkpoints:
            await _put(records, codec.CHECKPOINTS.key(record.log_id), survey.checkpoints[name])
        if name in survey.logs and survey.generated.keys() & survey.logs[name].table.keys():
            log = Log(env, record.log, record.log_id)
            await Restoring(records, env.runtime).rename_channels(log, survey.generated)
        if is_restored(name):
            # Any other stage would let a later restore delete the log [C245].
            new = RestoredLog(channel="", vcid=0, log_id=record.log_id, term=term, started_ms=0)
            await records.change(
                codec.RESTORED_LOGS.key(name),
                lambda found: replace(found or new, log_id=record.log_id, stage=Stage.ADOPTED),
            )
        free = replace(record, state=Assignment.UNASSIGNED, owner=None, former=())
        await _put(records, codec.PCHANNELS.key(name), replace(free, term=term, epoch=term))

    if survey.layout != survey.old_layout:
        await change_layout(records, with_splits)
    await in_pool(store, list(survey.pchannels), RECORDS_AT_ONCE)


def _mirrors_without_source(survey: Survey) -> list[str]:
    return [
        name
        for name, topic in survey.channels.items()
        if source_of(topic.attributes) == UNKNOWN_SOURCE and topic.state is not Life.DELETED
    ]


def _without_notes(survey: Survey) -> list[str]:
    text = (
        f"the settings of {first_few(survey.unnoted)} other than retention, compaction and protection, "
        "because the bucket has no note of them. Set them again with `woodpecker channel alter`"
    )
    return [text] if survey.unnoted else []


def _findings(survey: Survey) -> Findings:
    mirrors = [
        f"the source of the mirrored topic {name!r}, which can therefore only be promoted or deleted"
        for name in _mirrors_without_source(survey)
    ]
    return Findings(
        changes=[*_changes(survey), RESUME],
        unknown=[*_without_notes(survey), *mirrors],
        problems=[*survey.problems],
    )


def _changes(survey: Survey) -> Iterator[str]:
    if (retention_ms := survey.defaults.retention_ms) != survey.old_defaults.retention_ms:
        yield (
            "the default retention is removed, because it may be old. Topics keep their own, and "
            "`woodpecker cluster retention` sets a new default"
            if retention_ms is None
            else f"the default retention is {retention_ms} ms again"
        )
    for name in survey.new_pchannels:
        yield f"pchannel {name} is recovered"
    for split in survey.layout.splits[len(survey.old_layout.splits) :]:
        yield f"the split of {split.cession.parent} into {split.cession.child} is recovered"
    for name in sorted(survey.checkpoints):
        yield f"pchannel {name} continues from its newest checkpoint"
    for name, channel in survey.channels.items():
        before = survey.before.get(name)
        count = f"{channel.partitions} partition{'s' * (channel.partitions > 1)}"
        if channel.topic:
            continue
        if channel.state is Life.DELETED:
            yield f"topic {name!r} has been deleted, so its record is removed"
        elif channel.vcid in survey.generated:
            yield f"a partition in {channel.pchannel} whose name is taken becomes topic {name!r}"
        elif before is None or (before.vcid, before.topic) != (channel.vcid, ""):
            yield f"topic {name!r} is recovered with {count}"
        else:
            yield f"topic {name!r} gets the settings that its logs apply, and has {count}"
