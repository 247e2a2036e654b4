"""Authorizes the requests about a channel's replicas.

A snapshot decides the state of other nodes, so whatever changes the list needs ``manage``.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer
from woodpecker.streaming.auth.channel_quotas import Ask
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.requests import replicas
from woodpecker.streaming.requests.adoption import AdoptSnapshots

Check = Callable[[Action, str], Awaitable[None]]
"""Raises Refused unless the caller may do something to a channel or a partition."""

_READING = replicas.BeginLoad | replicas.EndLoad
_MANAGING = (
    replicas.RegisterReplica
    | replicas.ReportDamage
    | replicas.BeginSave
    | replicas.FinishSave
    | replicas.AbortSave
    | replicas.DeleteReplica
)
OfOneReplica = _READING | _MANAGING | AdoptSnapshots
AboutReplicas = OfOneReplica | replicas.ReportReplicas | replicas.DescribeReplicas


async def ask_about_replicas(
    authorizer: Authorizer, request: AboutReplicas, ask: Ask, check: Check
) -> Any:  # noqa: ANN401  the request's reply
    """Run a request for the channels that the caller may use. Raises: Refused."""
    if isinstance(request, replicas.ReportReplicas):
        names = {report.replica.channel for report in request.reports[: replicas.MOST_REPORTS]}
        hidden = {name for name in sorted(names) if not await _may_read(check, name)}
        allowed = [report for report in request.reports if report.replica.channel not in hidden]
        if len(request.reports) <= replicas.MOST_REPORTS:
            request = replace(request, reports=allowed)
        return await ask(request)
    if isinstance(request, replicas.DescribeReplicas):
        return await _describe(authorizer, request, ask, check)
    channel, is_reading = request.replica.channel, isinstance(request, _READING)
    # Without heads, the service adopts only what it would adopt by itself.
    is_reading |= isinstance(request, AdoptSnapshots) and not request.has_heads
    await check(Action.READ if is_reading else Action.MANAGE_REPLICAS, channel)
    if isinstance(request, replicas.BeginSave):
        # Its reply has the base's root, which may hold a whole state.
        await check(Action.READ, channel)
    return await ask(request)


async def _may_read(check: Check, name: str) -> bool:
    try:
        await check(Action.READ, name)
    except Refused as error:
        if error.refusal.kind not in (ErrorCode.DENIED, ErrorCode.NOT_FOUND, ErrorCode.INVALID):
            raise
        return False
    return True


async def _describe(
    authorizer: Authorizer, request: replicas.DescribeReplicas, ask: Ask, check: Check
) -> replicas.ReplicaInfos:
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
