"""``woodpecker mirror revert``, which goes back to the source of a mirror."""

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.base.text import one_line
from woodpecker.cli.channel.mirror_options import (
    PATTERNS,
    Allowed,
    ConfigFile,
    Excluded,
    SourceOption,
    selection_of,
)
from woodpecker.cli.common.kafka_session import Brokers, way_to_kafka
from woodpecker.cli.common.output import counted, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import with_admin
from woodpecker.errors import Conflict, InvalidRequest, NotFound
from woodpecker.tools.mirror.core.findings import OF_REVERT, allowed_keys

if TYPE_CHECKING:
    from woodpecker.base.runtime.runtime import Runtime
    from woodpecker.kafka.admin.client import KafkaClient
    from woodpecker.kafka.admin.cluster import Address
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.requests import Channel
    from woodpecker.tools.mirror.core.revert import Plan
    from woodpecker.tools.mirror.source import Source

DONE = {
    "revert": "is a read-only mirror: start `woodpecker mirror run` unless it still runs",
    "return": "has its offsets in the source",
    "discard": "keeps the offsets that it had in the source",
    "stay": "stays as it is",
}
PLANNED = {
    "revert": "would be a read-only mirror",
    "return": "would get its offsets in the source",
    "discard": "would keep the offsets that it has in the source",
    "stay": "would stay as it is",
}
ReturnOffsets = Annotated[
    bool,
    typer.Option(
        "--return-offsets", help="Commit the offsets of groups that have moved in the source."
    ),
]
KeepOffsets = Annotated[
    list[str] | None,
    typer.Option(
        "--keep-offsets",
        metavar="GROUP",
        help="Let this group keep the offsets that it has in the source. Can be repeated.",
    ),
]


def revert(
    ctx: typer.Context,
    patterns: Annotated[list[str], typer.Argument(metavar="TOPIC...", help=PATTERNS)],
    exclude: Excluded = None,
    return_offsets: ReturnOffsets = False,
    keep_offsets: KeepOffsets = None,
    allow: Allowed = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what it would do.")] = False,
    source: SourceOption = None,
    client_config: ConfigFile = None,
    kafka: Brokers = None,
) -> None:
    """Go back to the source: make promoted topics mirrors again, and return their groups.

    This works until something is written here. Only --return-offsets writes to the source.
    """
    from woodpecker.cli.channel.mirror_source import find_source, open_link
    from woodpecker.tools.mirror.revert import Revert, copied_topics

    session: Session = ctx.obj
    if not dry_run:
        session.writable()
    selection, allowed = selection_of(patterns, exclude), allowed_keys(allow or (), OF_REVERT)

    async def work(admin: AdminClient) -> Plan:
        topics = await copied_topics(admin.mirrors, selection)
        if unmatched := selection.unmatched([topic.name for topic in topics]):
            raise NotFound(
                f"no mirrored or promoted topic matches {unmatched[0]!r}: see `woodpecker channel list`"
            )
        way = find_source(source, client_config, _stored_source(topics, source))
        async with AsyncExitStack() as stack:
            link = await stack.enter_async_context(open_link(admin.mirrors, *way))
            reverting = Revert(link, await _open_here(stack, session, kafka, link.runtime), topics)
            plan = await reverting.check(allowed, may_write=return_offsets, kept=keep_offsets or ())
            if not (dry_run or plan.verdict.blocking):
                await reverting.carry_out(plan)
            return plan

    plan = with_admin(session, work)
    blocking = plan.verdict.blocking
    _print(session, plan, allowed, is_done=not (dry_run or blocking))
    if blocking:
        keys = ", ".join(finding.key for finding in blocking[:3]) + (
            ", ..." if blocking[3:] else ""
        )
        raise Conflict(
            f"nothing was reverted because of {counted(len(blocking), 'finding')}: {keys}"
        )


def _stored_source(topics: list[Channel], typed: str | None) -> str:
    from woodpecker.tools.mirror.revert import known_source

    found = sorted({known.servers for topic in topics if (known := known_source(topic))})
    if len(found) > 1 and not typed:
        raise InvalidRequest(
            f"these topics come from {' and '.join(found)}: revert them separately, or give --source if that is one cluster"
        )
    return min(found, default="")


async def _open_here(
    stack: AsyncExitStack, session: Session, kafka: str | None, runtime: Runtime
) -> Source:
    from woodpecker.kafka.admin.client import connect
    from woodpecker.kafka.admin.routing import Router
    from woodpecker.tools.mirror.source import Source

    brokers, tls, logins = await way_to_kafka(session, kafka)

    async def open_one(own: AsyncExitStack, address: Address) -> KafkaClient:
        client = await connect(own, address, logins, runtime, tls)
        # The usual version of OffsetFetch does not show open transactions.
        await client.negotiate()
        return client

    return Source("this service", await stack.enter_async_context(Router(brokers, open_one)))


def _print(session: Session, plan: Plan, allowed: frozenset[str], *, is_done: bool) -> None:
    from woodpecker.cli.channel.mirror_check import as_json, joined, print_verdict
    from woodpecker.tools.mirror.core.revert import RETURN

    verdict = joined([plan.verdict], allowed)
    if session.is_json:
        steps = {"is_done": is_done, "topics": plan.topics, "groups": plan.groups}
        print_json(steps | as_json(verdict))
        return
    rows = [
        (
            *(step.group, f"{offset.topic}:{offset.partition}", offset.here, offset.source),
            offset.wanted if step.action == RETURN else None,
        )
        for step in plan.groups
        for offset in step.offsets
    ]
    if rows:
        print_table(("group", "partition", "offset here", "in the source", "to return"), rows)
        print()
    print_verdict(verdict)
    actions = [(f"topic {topic.topic}", topic.action) for topic in plan.topics]
    actions += [(f"group {group.group}", group.action) for group in plan.groups]
    for name, action in () if verdict.blocking else actions:
        print(one_line(f"{name} {DONE[action] if is_done else PLANNED[action]}"))
