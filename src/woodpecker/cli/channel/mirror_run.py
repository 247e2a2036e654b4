"""Carries out ``woodpecker mirror run``, and prints its plan or its progress."""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass
from pathlib import Path

from woodpecker.cli.channel.mirror_source import open_link, remember
from woodpecker.cli.common.kafka_session import way_to_kafka
from woodpecker.cli.common.output import bytes_text, counted, print_json, print_table, warn
from woodpecker.cli.common.session import Session
from woodpecker.core.text import one_line
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.client import connect
from woodpecker.kafka.routing import Router
from woodpecker.mirror.acls import AclCopier
from woodpecker.mirror.client_config import ClientConfig
from woodpecker.mirror.copier import Copier, Progress
from woodpecker.mirror.core.rules import Selection
from woodpecker.mirror.link import Link
from woodpecker.mirror.plan import (
    PROMOTED,
    REFUSE,
    PlannedTopic,
    no_match,
    plan_groups,
    plan_topics,
)
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.client.cluster.admin import AdminClient

FIRST_PROGRESS_MS, PROGRESS_MS = 1_000, 5_000


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorRun:
    """Holds the command's options."""

    session: Session
    servers: str
    config: ClientConfig
    file: Path | None
    selection: Selection
    with_acls: bool
    kafka: str | None
    once: bool
    allow_gaps: bool
    dry_run: bool

    async def __call__(self, admin: AdminClient) -> None:
        async with AsyncExitStack() as stack:
            link = await stack.enter_async_context(
                open_link(admin.mirrors, self.servers, self.config)
            )
            acls = None
            if self.with_acls:
                brokers, tls, logins = await way_to_kafka(self.session, self.kafka)
                target = Router(
                    brokers, lambda own, one: connect(own, one, logins, link.runtime, tls)
                )
                acls = AclCopier(link.source.router, await stack.enter_async_context(target), warn)
            topics = await link.patiently(
                lambda: plan_topics(
                    link, self.selection, is_thorough=self.dry_run, allow_gaps=self.allow_gaps
                )
            )
            await (self._show_plan if self.dry_run else self._copy)(link, topics, acls)

    async def _show_plan(
        self, link: Link, topics: list[PlannedTopic], acls: AclCopier | None
    ) -> None:
        groups, share_groups = await link.patiently(lambda: plan_groups(link, self.selection))
        notes = self._unmatched(topics)
        notes += [f"{one.topic}: {note}" for one in topics for note in one.notes]
        notes += [f"the state of share group {name} is not copied" for name in share_groups]
        problems, acl_count = [f"{one.topic}: {one.problem}" for one in topics if one.problem], 0
        if acls is None:
            notes.append("ACLs are copied only with --acls")
        else:
            try:
                chosen = await acls.plan(_copied(topics))
                notes += dict.fromkeys(chosen.notes)
                acl_count = len(chosen.denials) + len(chosen.grants)
            except InvalidRequest as error:
                problems.append(str(error))
        notes.append("users, passwords and quotas are not copied")
        if self.session.is_json:
            print_json(
                {
                    "topics": topics,
                    "groups": groups,
                    "acls": acl_count,
                    "notes": notes,
                    "problems": problems,
                }
            )
        else:
            rows = [(one.topic, one.action, one.partitions, one.lag) for one in topics]
            print_table(("topic", "action", "partitions", "offsets to copy"), rows)
            print(f"\nwould copy {counted(len(groups), 'group')} and {counted(acl_count, 'ACL')}")
            for line in [
                *(f"note: {one}" for one in notes),
                *(f"problem: {one}" for one in problems),
            ]:
                print(one_line(line))
        if problems:
            raise InvalidRequest(f"the dry run found {counted(len(problems), 'problem')}")

    async def _copy(self, link: Link, topics: list[PlannedTopic], acls: AclCopier | None) -> None:
        if refused := [one for one in topics if one.action == REFUSE]:
            raise InvalidRequest(
                f"{counted(len(refused), 'topic')} cannot be mirrored (see --dry-run and --exclude); "
                f"{refused[0].topic}: {refused[0].problem}"
            )
        for note in self._unmatched(topics):
            warn(note)
        remember(self.servers, self.file)
        if acls is not None:
            await acls.copy(_copied(topics))
        copier = Copier(
            link,
            self.selection,
            warn,
            allow_gaps=self.allow_gaps,
            copy_acls=acls.copy if acls else None,
        )
        reporting = link.runtime.spawn(self._report(copier, link.runtime), "mirror progress")
        try:
            await copier.run(once=self.once)
        finally:
            await cancel_and_wait(reporting)
            self._print(copier.progress, 0)

    def _unmatched(self, topics: list[PlannedTopic]) -> list[str]:
        # This is no error, because such a topic may be created later.
        patterns = self.selection.unmatched([one.topic for one in topics])
        return [no_match(self.servers, patterns)] if patterns else []

    async def _report(self, copier: Copier, runtime: Runtime) -> None:
        before, pause_ms = copier.progress, FIRST_PROGRESS_MS
        while True:
            await runtime.sleep_ms(pause_ms)
            if (now := copier.progress) != before:
                self._print(now, (now.copied_bytes - before.copied_bytes) * 1000 // pause_ms)
            before, pause_ms = now, PROGRESS_MS

    def _print(self, progress: Progress, bytes_per_s: int) -> None:
        rate = f" ({bytes_text(bytes_per_s)}/s)" if bytes_per_s else ""
        text = (
            f"{counted(progress.topics, 'topic')}, {counted(progress.partitions, 'partition')}, "
            f"{counted(progress.groups, 'group')}: copied {bytes_text(progress.copied_bytes)}{rate}, lag {progress.lag:,}"
        )
        if progress.open_transactions:
            text += f"; waiting for an open transaction in {progress.open_transactions[0]}"
        if progress.promoted:
            text += f"; {counted(len(progress.promoted), 'topic')} promoted"
        if progress.stopped:
            text += f"; {counted(len(progress.stopped), 'topic')} stopped"
        self.session.report({**asdict(progress), "bytes_per_s": bytes_per_s}, text)
        sys.stdout.flush()


def _copied(topics: list[PlannedTopic]) -> list[str]:
    return [one.topic for one in topics if one.action != PROMOTED and not one.problem]
