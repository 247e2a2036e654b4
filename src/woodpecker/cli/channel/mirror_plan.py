"""Carries out ``woodpecker mirror run --dry-run``."""

from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.cli.channel.mirror_check import as_json, joined, print_verdict
from woodpecker.cli.channel.mirror_source import open_acls, open_link
from woodpecker.cli.common.output import counted, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.cluster.admin import AdminClient
from woodpecker.tools.mirror.client_config import ClientConfig
from woodpecker.tools.mirror.core.acls import ChosenAcls
from woodpecker.tools.mirror.core.facts import Stage
from woodpecker.tools.mirror.core.findings import NO_ACLS, WARNINGS
from woodpecker.tools.mirror.core.readiness import Readiness, check
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.plan import PlannedTopic, no_match, planned_topics, scope_of
from woodpecker.tools.mirror.survey import survey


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
    allowed: frozenset[str]
    modes: bool = True

    async def __call__(self, admin: AdminClient) -> None:
        async with (
            open_link(admin.mirrors, self.servers, self.config, keeps_modes=self.modes) as link,
            open_acls(self.session, link, self.kafka, is_wanted=self.with_acls) as acls,
        ):
            scope = await link.patiently(lambda: scope_of(link, self.selection))
            scope = replace(scope, acls=acls, allowed=self.allowed, allow_gaps=self.allow_gaps)
            found = await survey(link, scope, Stage.PLAN)
            facts, chosen = found.facts, None
            verdict = joined([check(facts, self.allowed)], self.allowed)
            if acls is not None and all(finding.kind != NO_ACLS for finding in verdict.findings):
                copied = [name for name, topic in facts.topics.items() if not topic.stop_reason]
                chosen = await link.patiently(lambda: acls.plan(copied))
        groups = [
            name
            for name, group in facts.groups.items()
            if any(topic in facts.topics for topic, _ in group.there)
        ]
        self._show(planned_topics(found.topics), groups, chosen, verdict)

    def _show(
        self,
        topics: list[PlannedTopic],
        groups: list[str],
        acls: ChosenAcls | None,
        verdict: Readiness,
    ) -> None:
        # A pattern without a topic is no error, because such a topic may be created later.
        patterns = self.selection.unmatched([topic.topic for topic in topics])
        remarks = [no_match(self.servers, patterns)] if patterns else []
        remarks += [f"{topic.topic}: {remark}" for topic in topics for remark in topic.notes]
        remarks += [*verdict.remarks, *dict.fromkeys(acls.remarks if acls else ())]
        remarks += [] if self.with_acls else ["ACLs are copied only with --acls"]
        verdict = replace(verdict, remarks=[*remarks, "users, passwords and quotas are not copied"])
        problems = [finding.text for finding in verdict.blocking if finding.kind not in WARNINGS]
        acl_count = len(acls.denials) + len(acls.grants) if acls else 0
        if self.session.is_json:
            plan = {"topics": topics, "groups": groups, "acls": acl_count, "problems": problems}
            print_json({**plan, **as_json(verdict)})
        else:
            rows = [(topic.topic, topic.action, topic.partitions, topic.lag) for topic in topics]
            print_table(("topic", "action", "partitions", "offsets to copy"), rows)
            print(f"\nwould copy {counted(len(groups), 'group')} and {counted(acl_count, 'ACL')}")
            print_verdict(verdict, WARNINGS)
        if problems:
            raise InvalidRequest(f"the dry run found {counted(len(problems), 'problem')}")
