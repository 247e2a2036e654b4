"""Carries out ``woodpecker mirror promote``."""

from collections.abc import Callable

from woodpecker.cli.channel.mirror_check import CheckOptions, as_json, joined, print_verdict
from woodpecker.cli.channel.mirror_source import find_source, open_acls, open_link
from woodpecker.cli.common.output import counted, print_json, warn
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import Conflict, InvalidRequest, NotFound, Unavailable
from woodpecker.streaming.client.cluster.admin import AdminClient
from woodpecker.streaming.requests import Channel
from woodpecker.tools.mirror import promotion
from woodpecker.tools.mirror.core.readiness import Readiness
from woodpecker.tools.mirror.promotion import Promoted
from woodpecker.tools.mirror.status import mirrored_topics

# Nothing records a revert of groups alone, so every forced promotion says this.
NO_OFFSETS = (
    "--force copies no offsets, so a group that `mirror revert` has returned lacks them here unless "
    "`mirror run` has run since: check with `woodpecker group describe` before you start it, and "
    "set them with `woodpecker group reset`"
)


def promote_topics(options: CheckOptions, *, force: bool) -> None:
    """Promote the selected topics, and print the findings whether or not they allow it."""
    verdicts: list[Readiness] = []

    def show(promoted: list[Promoted]) -> None:
        late = Readiness(remarks=promotion.remarks_on(promoted))
        verdict = joined([*verdicts, late], options.allowed if verdicts else ())
        if options.session.is_json:
            print_json({"topics": promoted, "forced": force, **as_json(verdict)})
            return
        print_verdict(verdict)
        for topic in promoted:
            print(
                f"{topic.topic} is promoted and writable ({counted(len(topic.ends), 'partition')})"
            )

    try:
        promoted = with_admin(
            options.session, lambda admin: _promote(admin, options, verdicts.append, force=force)
        )
    except Conflict:
        if any(verdict.blocking for verdict in verdicts):
            show([])
        raise
    show(sorted(promoted, key=lambda topic: topic.topic))


async def _promote(
    admin: AdminClient,
    options: CheckOptions,
    on_verdict: Callable[[Readiness], None],
    *,
    force: bool,
) -> list[Promoted]:
    found = await mirrored_topics(admin.mirrors, options.selection)
    topics = [topic for own in found.values() for topic in own]
    earlier = await promotion.promoted_earlier(admin.mirrors, options.selection)
    names = [*(topic.name for topic in topics), *(topic.topic for topic in earlier)]
    if unmatched := options.selection.unmatched(names):
        raise NotFound(
            f"no mirrored topic matches {unmatched[0]!r}: see `woodpecker mirror status`"
        )
    if force:
        on_verdict(Readiness(remarks=[NO_OFFSETS] if topics else []))
        return earlier + await promotion.force(admin.mirrors, topics)
    promoted = await _promote_checked(admin, options, found, on_verdict) if found else []
    if earlier:
        await _check_again(
            admin, options, [topic.topic for topic in earlier], min(found, default="")
        )
    return earlier + promoted


async def _promote_checked(
    admin: AdminClient,
    options: CheckOptions,
    found: dict[str, list[Channel]],
    on_verdict: Callable[[Readiness], None],
) -> list[Promoted]:
    if len(found) > 1 and not options.source:
        raise InvalidRequest(
            f"these topics come from {' and '.join(found)}: promote them separately, or give --source if that is one cluster"
        )
    servers, config = find_source(options.source, options.client_config, min(found))
    async with (
        open_link(admin.mirrors, servers, config) as link,
        open_acls(options.session, link, options.kafka, is_wanted=options.with_acls) as acls,
    ):
        try:
            await link.source.topics()
        except Unavailable as error:
            raise Unavailable(f"{error}; if the source is gone for good, use --force") from error
        return await promotion.promote(
            link,
            [topic for own in found.values() for topic in own],
            options.selection,
            acls=acls,
            allowed=options.allowed,
            watch_ms=options.watch_ms,
            on_verdict=on_verdict,
        )


async def _check_again(
    admin: AdminClient, options: CheckOptions, names: list[str], stored: str
) -> None:
    earlier = f"{counted(len(names), 'topic')} promoted earlier"
    if options.with_acls:
        warn(f"--acls does not apply to {earlier}")
    if not (options.source or options.client_config):
        warn(
            f"did not check the source for late writes to {earlier}: to do that, add --source HOST:PORT"
        )
        return
    servers, config = find_source(
        options.source, options.client_config, stored or options.source or ""
    )
    async with open_link(admin.mirrors, servers, config) as link:
        await promotion.check_late_writes(link, names, options.allowed)
