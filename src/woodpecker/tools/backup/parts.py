"""Restores chosen logs and channels of a backup into a store that is in use."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import AlreadyExists, Corrupt, InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.environment import Environment
from woodpecker.log.export.export import ExportReport
from woodpecker.log.export.import_file import preview_import
from woodpecker.log.handle import Log
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import may_be_used
from woodpecker.log.upkeep.deletion import delete_log, finish_deletions, is_import
from woodpecker.streaming.client.environment import Environment as Service
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.core.backup.expiry import AgeLimits
from woodpecker.tools.backup.channel_logs import ChannelRestores, Outcome
from woodpecker.tools.backup.channels import RestoredChannel
from woodpecker.tools.backup.comparing import Changes, advice, log_difference
from woodpecker.tools.backup.extracting import (
    BackedUpService,
    active_channels,
    listing,
    partitions_in,
)
from woodpecker.tools.backup.problems import MOST_NAMED, Losses, as_one
from woodpecker.tools.backup.records import all_of
from woodpecker.tools.backup.restoring import (
    DEFAULTS,
    Choices,
    restore_log,
    restored_options,
    warn_of_retention,
)
from woodpecker.tools.backup.sources import Source

Restored = ExportReport | RestoredChannel | None
"""What was restored. None means that it was already there, as a comparison has shown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """The logs and channels to restore. Each maps a new name to the one in the backup.

    Two names of channels that both end with ``*`` stand for all channels with that prefix.
    """

    logs: Mapping[str, str] = field(default_factory=dict)
    channels: Mapping[str, str] = field(default_factory=dict)


async def restore_parts(
    client: Client,
    service: Service | None,
    source: Source,
    parts: Parts,
    told: Callable[[str, str, Restored], None],
    choices: Choices = DEFAULTS,
) -> None:
    """Restore each part whole or not at all. One that fails does not stop the others.

    Args:
        service: reaches the store's service as a member does. Only channels need it.
        told: receives "log" or "channel", the new name and the result of each part.

    Raises:
        NotFound, InvalidRequest: a name is wrong. Nothing is restored.
        AlreadyExists, Corrupt, Unavailable: the error names the parts that failed.

    Cancellation: the call can be repeated.
    """
    env, backup = client.environment, BackedUpService(source, client.environment.runtime)
    await env.require_whole()
    parts = check_parts(source, parts)
    ages = AgeLimits(env.runtime.now_us(), keeps_expired=choices.keeps_expired)
    failures: dict[str, WoodpeckerError] = {}

    def note(kind: str, new: str, outcome: Outcome | ExportReport) -> None:
        if isinstance(outcome, WoodpeckerError):
            ages.forget(kind, new)
            failures[f"{kind} {new!r}"] = outcome
        else:
            told(kind, new, outcome)

    for new, old in parts.logs.items():
        losses = Losses(f"log {new}", is_accepted=choices.accepts_loss)
        try:
            note("log", new, await _restore_log(env, source, old, new, ages, losses))
        except WoodpeckerError as error:
            note("log", new, error)
    if parts.channels:
        assert service is not None
        await ChannelRestores(
            client,
            service,
            backup,
            ages,
            partial(note, "channel"),
            accepts_loss=choices.accepts_loss,
        ).run(parts.channels)
    if any(isinstance(error, Corrupt) for error in failures.values()):
        await source.check_kept()
    warn_of_retention(ages)
    if failures:
        problem = as_one("not restored", [as_one(what, [x]) for what, x in failures.items()])
        if unnamed := list(failures)[MOST_NAMED:]:
            problem.args = (f"{problem}: {', '.join(unnamed)}",)
        raise problem


def check_parts(source: Source, parts: Parts) -> Parts:
    """Check all names before anything is written, and replace each prefix with its channels.

    Raises: NotFound, InvalidRequest.
    """
    backup, channels = source.index.backup, active_channels(source)
    topics = sorted(channel.name for channel in channels.values() if not channel.topic)
    parts = replace(parts, channels=_expanded(parts.channels, topics, source.where))
    of_service = {record.log for record in all_of(backup.records, PCHANNELS)}
    of_service.update(backup.hidden_logs)
    for new, old in parts.logs.items():
        if old in of_service or may_be_used(check_name(new)):
            name = old if old in of_service else new
            raise InvalidRequest(f"log {name!r} is one of the service's: restore channels instead")
        if old not in backup.logs and old in channels:
            raise NotFound(f"{old!r} is a channel in {source.where}: use --channel")
        if old not in backup.logs:
            others = listing([name for name in backup.logs if name not in of_service])
            raise NotFound(f"{source.where} has no log {old!r}{others}")
    for new, old in parts.channels.items():
        check_name(new, "channel")
        if old not in channels and old in backup.logs:
            raise NotFound(f"{old!r} is a log in {source.where}: use --log")
        partitions_in(channels, old, source.where)
    return parts


def _expanded(given: Mapping[str, str], topics: Sequence[str], where: str) -> dict[str, str]:
    names: dict[str, str] = {}
    for new, old in given.items():
        if "*" in old[:-1] + new[:-1] or old.endswith("*") != new.endswith("*"):
            raise InvalidRequest(
                f"channel {old!r}: give a prefix as 'PREFIX*', or as 'PREFIX*=NEW*' for other names"
            )
        pairs = [(new, old)]
        if old.endswith("*"):
            rests = [name[len(old) - 1 :] for name in topics if name.startswith(old[:-1])]
            if not rests:
                raise NotFound(f"{where} has no channel that matches {old!r}{listing(topics)}")
            pairs = [(new[:-1] + rest, old[:-1] + rest) for rest in rests]
        for name, original in pairs:
            if names.setdefault(name, original) != original:
                raise InvalidRequest(f"two channels would be restored as {name!r}")
    return names


async def _restore_log(
    env: Environment, source: Source, old: str, new: str, ages: AgeLimits, losses: Losses
) -> ExportReport | None:
    losses.check_whole(source.index.backup, old)
    found = (await env.catalog.load(new)).manifest
    if found is not None and is_import(found, env.runtime.now_us() // 1000):
        # A killed import keeps its name for a day. If it is still running, it only fails.
        with suppress(NotFound):
            await delete_log(env, new, force=True, log_id=found.log_id)
    elif found is not None and not found.is_tombstone:
        if not found.deleting:
            await _require_same(env, source, old, found, ages)
            return None
        await finish_deletions(env, new)
    return await restore_log(env, source, old, new, ages, None)


async def _require_same(
    env: Environment, source: Source, old: str, found: Manifest, ages: AgeLimits
) -> None:
    """Raise AlreadyExists unless a log has the data that the restore would give it."""
    changes = Changes("log", found.name, ages)
    copy = await source.log(old, env.runtime)
    if found.open_segment is not None:
        difference = "a writer has opened it"
    elif (found.trim_point, found.next_seq) != (copy.earliest, copy.next_seq):
        difference = "has other entries than the backup"
    else:
        async with source.frames(old, None) as frames:
            wanted = await preview_import(
                frames, found, partial(restored_options, ages, found.name)
            )
        difference = await log_difference(env, found, wanted, copy, changes)
    if not difference:
        changes.warn()
        return
    count, newer = None, 0
    with suppress(WoodpeckerError):
        tail = await Log(env, found.name, found.log_id).tail()
        count = tail - found.trim_point
        if found.log_id == copy.log_id:
            newer = max(0, min(count, tail - copy.next_seq))
    raise AlreadyExists(f"it exists, and {difference}. {advice('log', old, count, newer)}")
