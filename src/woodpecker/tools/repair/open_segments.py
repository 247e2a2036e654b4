"""Closes the segments of plain logs that old metadata shows as open on journals.

A writer that has closed such a segment has fenced its copies, and only the manifest had its end.
Readers then cannot confirm the last block. The segment is closed under its writer's epoch, so a
writer that is still running keeps its log [L58].
"""

from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import partial
from itertools import compress

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Fenced, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import service_of
from woodpecker.log.segments.base import LaggingSource
from woodpecker.log.write.takeover import close_for_writer
from woodpecker.tools.repair.finding import LOGS_AT_ONCE
from woodpecker.tools.repair.report import Findings

PAUSE_MS = 2_000.0


async def plan_closing(env: Environment, logs: Sequence[Manifest]) -> Findings:
    """Name the logs that cannot be read to their ends until a segment is closed."""
    opened = _with_open_segments(logs)
    stuck = await in_pool(partial(_is_stuck, env), opened, LOGS_AT_ONCE)
    return Findings(changes=[_describe(log) for log in compress(opened, stuck)])


async def close_segments(env: Environment, logs: Sequence[Manifest]) -> Findings:
    """Close all those segments, because a restart of their journals could hide any last block."""
    findings = Findings()

    async def close(log: Manifest) -> None:
        try:
            # Somebody else may have taken the log over or deleted it, which closes the segment too.
            with suppress(Fenced, NotFound):
                await close_for_writer(env, log)
                findings.changes.append(_describe(log))
        except WoodpeckerError as error:
            if await _is_stuck(env, log):
                findings.problems.append(
                    f"log {log.name!r} cannot be read to its end: {error}. Start its journals and "
                    f"repair again, or run `woodpecker log recover {log.name} --accept-loss`"
                )

    await in_pool(close, _with_open_segments(logs), LOGS_AT_ONCE)
    return findings


def _with_open_segments(logs: Sequence[Manifest]) -> list[Manifest]:
    return [
        log
        for log in logs
        if log.open_segment is not None
        and log.open_segment.kind is Kind.QUORUM
        and not (log.deleting or log.awaits_journals or service_of(log))
    ]


async def _is_stuck(env: Environment, log: Manifest) -> bool:
    assert log.open_segment is not None
    source = env.source(log, log.open_segment)
    assert isinstance(source, LaggingSource)
    try:
        # Journals that are merely down are no sign of old metadata.
        if not await _is_answered(source.stored_end()) or await _is_answered(
            source.acknowledged_end()
        ):
            return False
    except NotFound:
        return False
    finally:
        await source.close()
    # A healthy log looks the same while it is being taken over.
    await env.runtime.sleep_ms(PAUSE_MS)
    return (await env.catalog.load_unchecked(log.name)).manifest == log


async def _is_answered(question: Awaitable[int]) -> bool:
    with suppress(Unavailable):
        await question
        return True
    return False


def _describe(log: Manifest) -> str:
    return f"the open segment of log {log.name!r} is closed, with all its entries"
