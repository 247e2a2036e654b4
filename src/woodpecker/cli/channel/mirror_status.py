"""Carries out ``woodpecker mirror status``."""

from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.text import one_line
from woodpecker.cli.channel.mirror_check import CheckOptions, as_json, joined, print_verdict
from woodpecker.cli.channel.mirror_source import find_source, open_acls, open_link
from woodpecker.cli.common.output import counted, print_json, print_table, time_text
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import Conflict, InvalidRequest, NotFound, Unavailable
from woodpecker.streaming.client.cluster.admin import AdminClient
from woodpecker.tools.mirror.core.readiness import Readiness
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.status import (
    STOPPED,
    GroupStatus,
    TopicStatus,
    alarms,
    mirrored_topics,
    status_of,
    status_without_source,
)
from woodpecker.tools.mirror.survey import Scope


@dataclass(slots=True)
class _Found:
    topics: list[TopicStatus] = field(default_factory=list)
    groups: list[GroupStatus] = field(default_factory=list)
    verdicts: list[Readiness] = field(default_factory=list)
    errors: list[Exception] = field(default_factory=list)


def show_status(options: CheckOptions, *, is_named: bool, max_age_ms: int | None) -> None:
    """Print the status.

    Args:
        is_named: Whether the user gave patterns. Only then should all matching topics be mirrored.
        max_age_ms: The limit of ``--check``, or None without it.
    """
    found = with_admin(options.session, lambda admin: _ask(admin, options, is_named=is_named))
    verdict = joined(found.verdicts, () if found.errors else options.allowed)
    if options.session.is_json:
        print_json({"topics": found.topics, "groups": found.groups, **as_json(verdict)})
    else:
        _print(found, verdict)
    if max_age_ms is not None:
        # A misspelt name must not look like a healthy mirror.
        if is_named and (
            unmatched := options.selection.unmatched([topic.topic for topic in found.topics])
        ):
            raise NotFound(f"no mirrored topic matches {unmatched[0]!r}")
        if problems := alarms(found.topics, SystemRuntime().now_us() // 1000, max_age_ms):
            raise Conflict(f"the check failed for {counted(len(problems), 'topic')}; {problems[0]}")
    if found.errors:
        raise found.errors[0]


async def _ask(admin: AdminClient, options: CheckOptions, *, is_named: bool) -> _Found:
    found, mirrors = _Found(), admin.mirrors
    for servers, own in (await mirrored_topics(mirrors, options.selection)).items():
        try:
            async with (
                open_link(
                    mirrors, *find_source(options.source, options.client_config, servers)
                ) as link,
                open_acls(
                    options.session, link, options.kafka, is_wanted=options.with_acls
                ) as acls,
            ):
                scope = Scope(
                    mirrors=[channel.name for channel in own],
                    selection=options.selection if is_named else Selection(()),
                    acls=acls,
                    allowed=options.allowed,
                    watch_ms=options.watch_ms,
                )
                topics, groups, verdict = await status_of(link, scope)
        except (Unavailable, InvalidRequest) as error:
            found.errors.append(error)
            found.topics += await status_without_source(mirrors, own, servers, str(error))
        else:
            found.topics += topics
            found.groups += groups
            found.verdicts.append(verdict)
    return found


def _print(found: _Found, verdict: Readiness) -> None:
    if not found.topics:
        print("no topic is being mirrored")
        return
    print_table(
        ("topic", "source", "state", "partitions", "lag", "last copied", "last complete", "ready"),
        [
            (
                *(topic.topic, topic.source, topic.state, topic.partitions, topic.lag),
                *(time_text(topic.copied_ms), time_text(topic.complete_ms), _yes(topic.is_ready)),
            )
            for topic in found.topics
        ],
    )
    if found.groups:
        print()
        print_table(
            ("group", "state", "lag", "active in source"),
            [
                (group.group, group.state, group.lag, _yes(group.is_active_in_source))
                for group in found.groups
            ],
        )
    # The check has not seen the topics whose source could not be asked.
    checked = {name for finding in verdict.findings for name in finding.topics}
    stopped = [
        topic for topic in found.topics if topic.state == STOPPED and topic.topic not in checked
    ]
    if stopped or verdict.findings or verdict.remarks:
        print()
    print_verdict(verdict)
    for topic in stopped:
        print(one_line(f"problem: {topic.topic}: {topic.problem}"))


def _yes(is_true: bool) -> str:
    return "yes" if is_true else "no"
