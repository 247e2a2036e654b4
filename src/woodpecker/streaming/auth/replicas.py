"""Limits the requests about many replicas to the channels that the caller may use."""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer
from woodpecker.streaming.auth.channel_quotas import Ask
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.requests import replicas

Check = Callable[[Action, str], Awaitable[None]]
"""Raises Refused unless the caller may do something to a channel or a partition."""


async def readable_reports(
    request: replicas.ReportReplicas, check: Check
) -> replicas.ReportReplicas:
    """Return a request without the reports about channels that the caller may not read."""
    names = {report.replica.channel for report in request.reports[: replicas.MOST_REPORTS]}
    hidden = {name for name in sorted(names) if not await _may_read(check, name)}
    if len(request.reports) > replicas.MOST_REPORTS:
        return request  # the coordinator refuses it
    allowed = [report for report in request.reports if report.replica.channel not in hidden]
    return replace(request, reports=allowed)


async def _may_read(check: Check, name: str) -> bool:
    try:
        await check(Action.READ, name)
    except Refused as error:
        if error.refusal.kind not in (ErrorCode.DENIED, ErrorCode.NOT_FOUND, ErrorCode.INVALID):
            raise
        return False
    return True


async def describe_visible(
    authorizer: Authorizer, request: replicas.DescribeReplicas, ask: Ask, check: Check
) -> replicas.ReplicaInfos:
    """Describe the replicas of the channels that the caller may read or manage."""
    permissions = authorizer.permissions(PRINCIPAL.get())

    def may_see(channel: str) -> bool:
        actions = Action.READ, Action.MANAGE_REPLICAS
        return any(permissions.allow(action, channel, "") for action in actions)

    if request.channel and not may_see(request.channel):
        await check(Action.READ, request.channel)
    while True:
        page: replicas.ReplicaInfos = await ask(request)
        seen = [info for info in page.replicas if may_see(info.channel)]
        # The name from which a caller continues must not be that of a hidden channel.
        if seen or not page.continues_after:
            after = page.continues_after and seen[-1].channel
            return replicas.ReplicaInfos(replicas=seen, continues_after=after)
        request = replace(request, start_after=page.continues_after)
