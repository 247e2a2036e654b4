"""Reads the streaming service's logs, and works out the records that they require."""

import re
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, InvalidRequest, NotFound, Unavailable
from woodpecker.log.continuation import is_unused_continuation
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.handle import Log
from woodpecker.log.read.reader_start import acknowledged_tail
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import may_be_used
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.codec.origins import ORIGIN, decode_origin
from woodpecker.streaming.core.archive.rules import has_archive
from woodpecker.streaming.core.backup import repairing
from woodpecker.streaming.core.backup.notes import SettingsNote, safe_defaults
from woodpecker.streaming.core.backup.repairing import LogSummary
from woodpecker.streaming.core.backup.restoring import is_within
from woodpecker.streaming.core.backup.topic_notes import with_notes
from woodpecker.streaming.core.channels import recovering
from woodpecker.streaming.core.channels.catalog import with_intent
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import (
    CatalogHead,
    CheckpointRef,
    CheckpointsRecord,
    Life,
    PchannelRecord,
    TopicDefaults,
    VchannelRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord, holders_of, log_of
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.metadata.notes import notes_of
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.metadata.topic_notes import read_notes
from woodpecker.streaming.node.upkeep import checkpoints

LOGS_AT_ONCE = 4


@dataclass(slots=True, kw_only=True)
class Survey:
    """What the logs show, and which records differ from that. Logs go by their pchannels' names.

    Attributes:
        logs: those that are in use and could be read.
        checkpoints: new records for the logs whose listed checkpoints are gone.
        pchannels: the records of all logs, including ``new_pchannels``.
        before, channels: the stored records of all channels, and the new ones where they differ.
        head: that of the catalog. Its intents count as stored records [C174].
        generated: new names by vcid.
        unnoted: the topics that have neither a record nor a note, and so lack some settings.
        noted: the newest note of the service's settings.
        old_defaults, defaults: the stored defaults for topics, and those that are safe [C603].
        has_nameless: whether a log of the service has come back without its name.
        problems: what cannot be repaired.
    """

    manifests: dict[str, Manifest]
    logs: dict[str, LogSummary] = field(default_factory=dict)
    checkpoints: dict[str, CheckpointsRecord] = field(default_factory=dict)
    old_layout: LayoutRecord = field(default_factory=LayoutRecord)
    layout: LayoutRecord = field(default_factory=LayoutRecord)
    pchannels: dict[str, PchannelRecord] = field(default_factory=dict)
    new_pchannels: list[str] = field(default_factory=list)
    before: dict[str, VchannelRecord] = field(default_factory=dict)
    channels: dict[str, VchannelRecord] = field(default_factory=dict)
    head: CatalogHead = field(default_factory=lambda: CatalogHead(epoch=0))
    generated: dict[int, str] = field(default_factory=dict)
    unnoted: list[str] = field(default_factory=list)
    noted: SettingsNote = field(default_factory=SettingsNote)
    old_defaults: TopicDefaults = field(default_factory=TopicDefaults)
    defaults: TopicDefaults = field(default_factory=TopicDefaults)
    has_nameless: bool = False
    problems: list[str] = field(default_factory=list)


async def survey_service(env: Environment) -> Survey:
    """Fold every log of the service, and write nothing. Raises: Unavailable, InvalidRequest."""
    records = StreamRecords(env.catalog.store, env.runtime)
    survey = Survey(manifests=await service_manifests(env))
    survey.pchannels = {
        n: pchannel.record for n, pchannel in (await records.all(codec.PCHANNELS)).items()
    }
    notes = notes_of(env)
    survey.noted = await notes.settings() or SettingsNote()
    survey.defaults = safe_defaults(survey.noted, notes.stamps.keys)
    survey.old_defaults = (await records.load(codec.TOPIC_DEFAULTS)).record or TopicDefaults()

    async def read(name: str) -> None:
        manifest = survey.manifests[name]
        try:
            await _read_log(env, records, survey, name)
        except Unavailable as error:
            unsealed = [
                segment
                for segment in manifest.segments
                if segment.kind is Kind.QUORUM and not segment.sealed
            ]
            if not unsealed:
                raise
            remedy = "restore a backup"
            if manifest.open_segment in unsealed:
                remedy = f"first run `woodpecker log recover {manifest.name} --accept-loss`"
            raise Unavailable(
                f"{error}. Start the members or LogStore nodes with their --dir, and repair again. "
                f"If their disks are lost, {remedy}"
            ) from error
        except Corrupt as error:
            # An interrupted split or restore leaves a log without a checkpoint.
            if name in survey.pchannels or not is_unused_continuation(manifest):
                survey.problems.append(f"the channels of {name} cannot be recovered: {error}")

    await in_pool(read, list(survey.manifests), LOGS_AT_ONCE)
    nameless = await _nameless_logs(env)
    survey.problems, survey.has_nameless = survey.problems + nameless, bool(nameless)
    survey.old_layout = await load_layout(records)
    _add_logs(survey)
    await _read_records(survey, records)
    await _add_channels(survey, notes.stamps)
    _mark_own_logs(survey)
    return survey


async def fold_of(env: Environment, survey: Survey, name: str) -> Fold:
    """Fold a log of the survey again, because the folds are not kept."""
    manifest = survey.manifests[name]
    log = Log(env, manifest.name, manifest.log_id)
    if name not in survey.checkpoints:
        records = StreamRecords(env.catalog.store, env.runtime)
        fold = await checkpoints.load_checkpoint(records, log, env.runtime)
    elif refs := survey.checkpoints[name].checkpoints:
        fold = await checkpoints.read_checkpoint(log, refs[0], env.runtime)
    else:
        fold = Fold()
    tail = await acknowledged_tail(env, log.name, log.log_id)
    await checkpoints.fold_rest(log, fold, max(tail, fold.next_seq), checkpoints.ReplayProgress())
    return fold


async def _under(env: Environment, prefix: str) -> AsyncIterator[Manifest]:
    start_after = ""
    while page := await env.catalog.store.list(keys.LOGS + prefix, start_after=start_after):
        for record in page:
            with suppress(NotFound):
                yield await env.catalog.read(keys.parse_manifest(record.key))
        start_after = page[-1].key


async def service_manifests(env: Environment) -> dict[str, Manifest]:
    """Return the manifests of the service's logs, by the names of their pchannels."""
    # A user's log may have such a name too.
    return {
        manifest.name.removeprefix(log_of("")): manifest
        async for manifest in _under(env, log_of("p"))
        if may_be_used(manifest.name) and manifest.options.timestamps == "exact"
    }


async def is_nameless(env: Environment, name: str) -> bool:
    """Return whether a log that has no manifest yet has a generated name, and checkpoints."""
    if (found := re.fullmatch("recovered-([0-9a-f]{32})", name)) is None:
        return False
    pages = env.adapters.objects("").list(keys.objects_prefix(found[1]) + checkpoints.PREFIX)
    return any([page async for page in pages])


async def _nameless_logs(env: Environment) -> list[str]:
    """Describe the service's logs that came back under generated names."""
    problems = []
    async for manifest in _under(env, "recovered-"):
        log = Log(env, manifest.name, manifest.log_id)
        if await _holds_channels(env, log):
            problems.append(
                f"log {log.name!r} holds channels, but an earlier release created it, and only the "
                "metadata had its name. Restore a later snapshot of the metadata, or a backup"
            )
    return problems


async def _holds_channels(env: Environment, log: Log) -> bool:
    if found := await log.objects.list(checkpoints.PREFIX):
        return await checkpoints.examine(log, found[-1].name, env.runtime) is not None
    # A young log has no checkpoint yet. The first entry of any other log cannot be folded.
    fold, tail = Fold(), await acknowledged_tail(env, log.name, log.log_id)
    with suppress(Corrupt, InvalidRequest):
        await checkpoints.fold_rest(log, fold, tail, checkpoints.ReplayProgress())
    return bool(fold.vchannels)


async def _read_log(env: Environment, records: StreamRecords, survey: Survey, name: str) -> None:
    manifest = survey.manifests[name]
    log = Log(env, manifest.name, manifest.log_id)
    record = (await records.load(codec.CHECKPOINTS.key(log.log_id))).record or CheckpointsRecord()
    there = [obj.name for obj in await log.objects.list(checkpoints.PREFIX)]
    earliest, tail = await log.earliest(), await acknowledged_tail(env, log.name, log.log_id)

    def is_usable(object_name: str) -> bool:
        seq = checkpoints.seq_of(object_name)
        return object_name in there and is_within(seq, earliest=earliest, tail=tail)

    listed = [ref.object for ref in record.checkpoints]
    is_current = is_usable(listed[0]) if listed else earliest == 0
    refs: list[CheckpointRef] = []
    if is_current:
        fold = await checkpoints.load_checkpoint(records, log, env.runtime)
    else:
        usable = filter(is_usable, reversed(there))
        refs = [
            ref
            for candidate in usable
            if (ref := await checkpoints.examine(log, candidate, env.runtime))
        ]
        fold = await checkpoints.read_checkpoint(log, refs[0], env.runtime) if refs else Fold()
    await checkpoints.fold_rest(log, fold, max(tail, fold.next_seq), checkpoints.ReplayProgress())
    if not is_current:
        survey.checkpoints[name] = CheckpointsRecord(
            checkpoints=tuple(refs[: checkpoints.KEPT]),
            reserve=tuple(refs[checkpoints.KEPT :]),
            has_archive=record.has_archive or has_archive(fold),
        )
    origin = next((split for split in survey.noted.splits if split.cession.child == name), None)
    if fold.parent:
        with suppress(NotFound):
            origin = decode_origin(await log.objects.get(ORIGIN), where=f"{log.name} {ORIGIN}")
    is_used = not is_unused_continuation(manifest)
    survey.logs[name] = repairing.summary_of(name, fold, origin, is_used=is_used)


def _add_logs(survey: Survey) -> None:
    """Recover the splits, and leave out the logs that never became pchannels."""
    layout = survey.layout = repairing.recovered_layout(survey.old_layout, survey.logs)
    holders, lost = holders_of(layout), repairing.lost_children(layout, survey.logs)
    survey.problems += [
        f"an earlier release split {name} off another log, and only the metadata recorded how. "
        "Restore a snapshot of the metadata from after that split, or a backup"
        for name in lost
    ]
    for name in sorted(survey.logs.keys() - survey.pchannels.keys()):
        if name in lost or not (survey.logs[name].is_used or holders.ancestors(name)):
            del survey.logs[name]
            survey.checkpoints.pop(name, None)
            continue
        log_id, mode = survey.manifests[name].log_id, repairing.pin_in(holders, name)
        survey.pchannels[name] = PchannelRecord(
            name=name, log=log_of(name), log_id=log_id, mode=mode
        )
        survey.new_pchannels.append(name)


async def _read_records(survey: Survey, records: StreamRecords) -> None:
    with suppress(Corrupt):
        survey.head = (await records.load(codec.CATALOG_HEAD)).record or survey.head
    survey.before = {
        n: channel.record for n, channel in (await records.all(codec.VCHANNELS)).items()
    }
    for intent in survey.head.intents:
        if with_intent(survey.before.get(intent.name), intent) is intent:
            survey.before[intent.name] = intent


async def _add_channels(survey: Survey, stamps: Stamps) -> None:
    holders = holders_of(survey.layout)
    found = repairing.held_partitions(holders, survey.logs)
    survey.generated = recovering.generated_names(survey.before, found)
    found |= {vcid: replace(found[vcid], name=name) for vcid, name in survey.generated.items()}

    def is_gone(record: VchannelRecord) -> bool:
        log = survey.logs.get(holders.of(record.pchannel, record.vcid))
        is_alive = record.state is not Life.DELETED
        return is_alive and log is not None and log.table.is_retired(record.vcid)

    # A running service changes a record before its note, so only old metadata yields to the notes.
    is_old = bool(await stamps.find_problem())
    known = {record.vcid for record in survey.before.values()}
    wanted = found.keys() if is_old else found.keys() - known
    noted = await read_notes(stamps, wanted) if wanted else []
    records = with_notes(survey.before, noted, found, stamps.number)
    after = recovering.recovered(records, found, is_gone)
    unknown = found.keys() - known - {record.vcid for _, record in noted}
    survey.unnoted = sorted(
        name for name, record in after.items() if not record.topic and record.vcid in unknown
    )
    survey.channels = {
        n: record for n, record in sorted(after.items()) if record != survey.before.get(n)
    }


def _mark_own_logs(survey: Survey) -> None:
    """Keep other channels out of the recovered logs of a topic that has asked for its own."""
    holders, channels = holders_of(survey.layout), survey.before | survey.channels
    for record in channels.values():
        name = holders.of(record.pchannel, record.vcid)
        is_own = channels.get(record.topic, record).own_log and record.state is not Life.DELETED
        if is_own and name in survey.new_pchannels:
            survey.pchannels[name] = replace(survey.pchannels[name], is_own=True)
