"""Carries out ``woodpecker mirror run --dry-run``."""

from __future__ import annotations

from dataclasses import dataclass

from woodpecker.cli.channel.mirror_source import open_acls, open_link
from woodpecker.cli.common.output import counted, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.core.text import one_line
from woodpecker.errors import InvalidRequest
from woodpecker.mirror.acls import AclCopier
from woodpecker.mirror.client_config import ClientConfig
from woodpecker.mirror.core.rules import Selection
from woodpecker.mirror.link import Link
from woodpecker.mirror.plan import PROMOTED, PlannedTopic, no_match, plan_groups, plan_topics
from woodpecker.streaming.client.cluster.admin import AdminClient


@dataclass(frozen=True, slots=True, kw_only=True)
class DryRun:
    """Holds the command's options."""

    session: Session
    servers: str
    config: ClientConfig
    selection: Selection
    with_acls: bool
    kafka: str | None
    allow_gaps: bool

    async def __call__(self, admin: AdminClient) -> None:
        async with (
            open_link(admin.mirrors, self.servers, self.config) as link,
            open_acls(self.session, link, self.kafka, is_wanted=self.with_acls) as acls,
        ):
            topics = await link.patiently(
                lambda: plan_topics(
                    link, self.selection, is_thorough=True, allow_gaps=self.allow_gaps
                )
            )
            await self._show_plan(link, topics, acls)

    async def _show_plan(
        self, link: Link, topics: list[PlannedTopic], acls: AclCopier | None
    ) -> None:
        groups, share_groups = await link.patiently(lambda: plan_groups(link, self.selection))
        patterns = self.selection.unmatched([one.topic for one in topics])
        notes = [no_match(self.servers, patterns)] if patterns else []
        notes += [f"{one.topic}: {note}" for one in topics for note in one.notes]
        notes += [f"the state of share group {name} is not copied" for name in share_groups]
        problems, acl_count = [f"{one.topic}: {one.problem}" for one in topics if one.problem], 0
        if acls is None:
            notes.append("ACLs are copied only with --acls")
        else:
            try:
                chosen = await acls.plan(
                    [one.topic for one in topics if one.action != PROMOTED and not one.problem]
                )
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
