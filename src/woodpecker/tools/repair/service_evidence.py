"""Tells old records from those of a healthy service that is in the middle of a change.

[C604] If the stamps show nothing, a difference between the records and the logs counts only if no
unfinished change explains it, and if a second survey finds the very same one. The record has then
stood still while the logs were read.
"""

from collections.abc import Hashable
from dataclasses import replace

from woodpecker.base.runtime.retry import with_retries
from woodpecker.errors import NotFound
from woodpecker.log.environment import Environment
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name
from woodpecker.tools.repair.service_survey import Survey, survey_service

PAUSE_MS = 2_000.0
TRIES = 4


async def examine_service(env: Environment) -> tuple[Survey, bool]:
    """Survey a service that may be running, and say whether its records are old."""
    first = await _survey(env)
    if not (suspected := _differences(first)) and not first.problems:
        return first, False
    await env.runtime.sleep_ms(PAUSE_MS)
    second = await _survey(env)
    second.problems = [problem for problem in second.problems if problem in first.problems]
    return second, not suspected.isdisjoint(_differences(second))


async def _survey(env: Environment) -> Survey:
    # A leader may delete a checkpoint, or an unused log, between its listing and its read.
    return await with_retries(env.runtime, lambda: survey_service(env), NotFound, tries=TRIES)


def _differences(survey: Survey) -> set[Hashable]:
    used = {
        partition.name
        for log in survey.logs.values()
        for partition in log.partitions
        if not partition.is_empty
    }
    return {
        # The coordinator writes the record of a child only after the split.
        *(name for name in survey.new_pchannels if survey.logs[name].is_used),
        *(split.log_id for split in survey.layout.splits[len(survey.old_layout.splits) :]),
        *survey.checkpoints.items(),
        *(
            (survey.before.get(name), channel)
            for name, channel in survey.channels.items()
            if not _is_under_way(survey, channel, used)
        ),
    }


def _is_under_way(survey: Survey, wanted: VchannelRecord, used: set[str]) -> bool:
    """Whether the stored record announces the change that its logs show [C132]."""
    stored = survey.before.get(wanted.name)
    if stored is None or stored.vcid != wanted.vcid:
        return False
    topic = survey.before.get(stored.topic, stored)
    if Life.DELETING in (stored.state, topic.state):
        return True
    if wanted.state is Life.DELETED or stored.state is Life.DELETED:
        return False
    if topic.state is Life.CREATING or topic.is_policy_unsettled:
        # The wanted version is one above both the record's and the logs'.
        return wanted.policy_version <= stored.policy_version + 1
    added = (partition_name(stored.name, n) for n in range(stored.partitions, wanted.partitions))
    is_growing = wanted.partitions > stored.partitions and used.isdisjoint(added)
    grown = replace(stored, partitions=wanted.partitions, growing_to=wanted.growing_to)
    return is_growing and wanted == grown
