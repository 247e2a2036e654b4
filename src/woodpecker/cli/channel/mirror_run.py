"""Carries out ``woodpecker mirror run``, and prints its progress."""

import sys
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import in_pool
from woodpecker.cli.channel.mirror_source import open_acls, open_link, remember
from woodpecker.cli.common.output import bytes_text, counted, warn
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.streaming.client.cluster.admin import AdminClient
from woodpecker.tools.mirror.acls import AclCopier
from woodpecker.tools.mirror.client_config import ClientConfig
from woodpecker.tools.mirror.copier import Copier, CopierProgress
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.link import AT_ONCE, Link, contained
from woodpecker.tools.mirror.plan import (
    CREATE,
    PROMOTED,
    REFUSE,
    PlannedTopic,
    no_match,
    plan_topics,
)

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
    gaps_in: Sequence[str] = ()
    modes: bool = True

    async def __call__(self, admin: AdminClient) -> None:
        async with (
            open_link(admin.mirrors, self.servers, self.config, keeps_modes=self.modes) as link,
            open_acls(self.session, link, self.kafka, is_wanted=self.with_acls) as acls,
        ):
            await self._prepare(link, acls)
            await self._copy(link, acls)

    async def _prepare(self, link: Link, acls: AclCopier | None) -> None:
        """Fail early if nothing can be copied. The copier reports the trouble of single topics."""
        try:
            with contained():
                topics = await link.patiently(
                    lambda: plan_topics(link, self.selection, allow_gaps=self.allow_gaps)
                )
        except WoodpeckerError:
            # If both clusters list their topics, the error is that of a single one.
            there = await link.source.topics() if link.source.router.brokers else {}
            if not any(name in self.selection for name in there):
                raise
            await link.mirrors.topics()
            remember(self.servers, self.file)
            return
        if all(topic.action == REFUSE for topic in topics) and not await _is_reverting(
            link, topics
        ):
            raise InvalidRequest(
                f"{counted(len(topics), 'topic')} cannot be mirrored (see --dry-run and --exclude); "
                f"{topics[0].topic}: {topics[0].problem}"
            )
        for note in self._unmatched(topics):
            warn(note)
        for name in sorted(set(self.gaps_in).difference(topic.topic for topic in topics)):
            warn(f"--allow gaps:{name} names none of the selected topics in the source")
        remember(self.servers, self.file)
        try:
            if acls is not None:
                with contained():
                    await acls.copy(_copied(topics))
        except WoodpeckerError as error:
            # A mirror that was running would only warn, and so does one that is restarted.
            if all(topic.action in (CREATE, REFUSE) for topic in topics):
                raise
            warn(f"still trying: {error}")

    async def _copy(self, link: Link, acls: AclCopier | None) -> None:
        copier = Copier(
            link,
            self.selection,
            warn,
            allow_gaps=self.allow_gaps,
            gaps_in=self.gaps_in,
            copy_acls=acls.copy if acls else None,
        )
        scope = Scope(link.runtime)
        scope.loop(partial(self._report, copier, link.runtime), "mirror progress")
        try:
            await copier.run(once=self.once)
        finally:
            await scope.close()
            self._print(copier.progress, 0)

    def _unmatched(self, topics: list[PlannedTopic]) -> list[str]:
        # This is no error, because such a topic may be created later.
        patterns = self.selection.unmatched([topic.topic for topic in topics])
        return [no_match(self.servers, patterns)] if patterns else []

    async def _report(self, copier: Copier, runtime: Runtime) -> None:
        before, pause_ms = copier.progress, FIRST_PROGRESS_MS
        while True:
            await runtime.sleep_ms(pause_ms)
            if (now := copier.progress) != before:
                self._print(now, (now.copied_bytes - before.copied_bytes) * 1000 // pause_ms)
            before, pause_ms = now, PROGRESS_MS

    def _print(self, progress: CopierProgress, bytes_per_s: int) -> None:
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


async def _is_reverting(link: Link, topics: list[PlannedTopic]) -> bool:
    """Return whether one of these topics is half reverted, of which the copier tells the user."""
    names = {topic.topic for topic in topics}
    here = [topic for topic in await link.mirrors.topics() if topic.name in names]
    return any(await in_pool(link.is_half_reverted, here, AT_ONCE))


def _copied(topics: list[PlannedTopic]) -> list[str]:
    return [topic.topic for topic in topics if topic.action != PROMOTED and not topic.problem]
