"""Authorizes the requests that name channels, and the requests of operators.

Every unary request that a process serves passes through here first, and is checked as it declares
(``requests/base.py``). The handler's requests identify channels by number, so the node that serves
the pchannel authorizes those (``node/channel_authorizer.py``).
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Any, cast

from woodpecker.streaming import requests
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer, Principal, outdated, unread
from woodpecker.streaming.auth.channel_quotas import Adding, Ask
from woodpecker.streaming.auth.denials import explain
from woodpecker.streaming.auth.replicas import describe_visible, readable_reports
from woodpecker.streaming.core.access.acls import Resource
from woodpecker.streaming.core.access.grants import Grant, Right
from woodpecker.streaming.core.access.names import broadcast_prefix, producer_prefix
from woodpecker.streaming.core.access.permissions import NEEDS, Action
from woodpecker.streaming.core.channels import expiry
from woodpecker.streaming.core.channels.modes import asked_mode
from woodpecker.streaming.core.channels.topic_attributes import ACTIVE_PREFIX, POLICY, PREFIX
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.cluster.load_reports import HotPartition
from woodpecker.streaming.core.mirror.source import MIRROR_PREFIX, WITHOUT_CUTS
from woodpecker.streaming.core.queues.dead_letters import named_channels
from woodpecker.streaming.core.records import topic_if_first
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import Request
from woodpecker.streaming.requests.adoption import AdoptSnapshots
from woodpecker.streaming.requests.base import Callers, Service, declaration_of, members_only
from woodpecker.streaming.requests.broadcasts import SendBroadcast
from woodpecker.streaming.requests.existing import check_existing
from woodpecker.streaming.requests.replicas import (
    DescribeReplicas,
    ReplicaRef,
    ReportReplicas,
)
from woodpecker.streaming.requests.splits import RebalancePlan

_NAMES = ("name", "node", "pchannel")  # the fields that name the subject of a request


async def ask_as(
    authorizer: Authorizer, principal: Principal, request: Request[Any], ask: Ask
) -> Any:  # noqa: ANN401  the request's reply
    """Authorize and run a request, and return the part of the response that ``principal`` may see.

    Raises: Refused: DENIED, NOT_FOUND or UNAVAILABLE; and whatever ``ask`` raises.
    """
    if authorizer.rules is None and not principal.who.is_member:
        raise Refused(unread())
    if authorizer.must_wait(principal):
        raise Refused(outdated())
    declared, about = declaration_of(request), _subject_of(request)
    # A node records its own successes, because only it knows the names of their channels.
    act = declared.audit_text(request) if declared.service is Service.COORDINATOR else ""
    if isinstance(request, Adding):
        # Quotas come after permissions, so that a refusal reveals nothing about hidden names.
        ask = partial(_within_quotas, authorizer, ask)
    try:
        reply = await _ask_as(authorizer, principal, request, ask)
    except Refused as error:
        is_hidden = error.refusal.kind is ErrorCode.NOT_FOUND and not principal.who.is_member
        if is_hidden or error.refusal.kind is ErrorCode.DENIED:
            what = act or type(request).__name__
            authorizer.note(what, about, principal=principal, refused=str(error))
        raise
    if act and not getattr(request, "dry_run", False):
        authorizer.note(act, about, principal=principal)
    if isinstance(request, requests.CreateChannel) and (mode := asked_mode(request.attributes)):
        authorizer.note(f"choose mode {mode[:20]} for", about, principal=principal)
    if principal.who.is_member or authorizer.is_open:
        return reply
    return _visible_part(authorizer, principal, reply)


def _subject_of(request: Request[Any]) -> str:
    if isinstance(replica := getattr(request, "replica", None), ReplicaRef):
        return f"{replica.name[:200]} of {replica.channel[:300]}"
    return next((str(getattr(request, a)) for a in _NAMES if getattr(request, a, "")), "")


def without_settings(channel: requests.Channel, *, may_write: bool = False) -> requests.Channel:
    """Return what a caller without ``Action.SEE_SETTINGS`` may know of a channel."""
    # A mirror that hid its state would be taken for a promoted one.
    shown = [
        attribute for attribute in channel.attributes if attribute[0].startswith(MIRROR_PREFIX)
    ]
    # Clients must not write dead letters to a compacted channel. A writer can find this out
    # anyway, because such a channel refuses messages without a key.
    if may_write and policy_of(channel.attributes).compact:
        names = (PREFIX + POLICY, ACTIVE_PREFIX + POLICY)
        shown += [attribute for attribute in channel.attributes if attribute[0] in names]
    shown += [attribute for attribute in channel.attributes if attribute == WITHOUT_CUTS]
    return replace(
        channel,
        retention_age_s=None,
        retention_bytes=None,
        attributes=tuple(shown),
        own_log=False,
        settings_withheld=True,
    )


def _visible_part(authorizer: Authorizer, principal: Principal, reply: object) -> object:
    def visible(channel: requests.Channel) -> requests.Channel:
        permissions = authorizer.permissions(principal)
        if permissions.allow(Action.SEE_SETTINGS, channel.name, channel.topic):
            return channel
        may_write = permissions.allow(Action.WRITE, channel.name, channel.topic)
        return without_settings(channel, may_write=may_write)

    def named_if_seen(hot: HotPartition) -> HotPartition:
        is_seen = authorizer.permissions(principal).allow(Action.SEE, hot.channel, "")
        return hot if is_seen else replace(hot, channel="", partition=0)

    if isinstance(reply, requests.ClusterState | RebalancePlan):
        return replace(reply, hot_partitions=list(map(named_if_seen, reply.hot_partitions)))
    if isinstance(reply, requests.Channels):
        return replace(reply, channels=list(map(visible, reply.channels)))
    return visible(reply) if isinstance(reply, requests.Channel) else reply


async def _ask_as(
    authorizer: Authorizer, principal: Principal, request: Request[Any], ask: Ask
) -> Any:  # noqa: ANN401  the request's reply
    # These callers may do everything.
    if principal.who.is_member or authorizer.is_open:
        return await ask(await _with_standing(authorizer, principal, request, ask))
    return await _ask_as_user(authorizer, principal, request, ask)


async def _with_standing(
    authorizer: Authorizer, principal: Principal, request: Request[Any], ask: Ask
) -> Request[Any]:
    """Tell the coordinator, which knows the owners but not the caller, what that caller may do."""
    ref = getattr(request, "replica", None)
    if ref is None and not isinstance(request, requests.ScopeSubscription):
        return request
    if not (permissions := authorizer.permissions(principal)).caller:
        return request
    if isinstance(request, requests.ScopeSubscription) and not principal.who.is_member:
        action, name = Action.USE_SUBSCRIPTION, request.subscription
        return replace(request, standing=permissions.standing(action, name, [request.name]))
    if not isinstance(ref, ReplicaRef):
        return request
    # A member that relays a user's request has filled it in already.
    is_relayed = principal.who.is_member and ref.standing is not None
    needs = declaration_of(request).needs
    if is_relayed or isinstance(needs, Callers) or Action.MANAGE_REPLICAS not in needs:
        return request
    channel = ref.channel
    if not permissions.allow(Action.TRIM, channel):
        channel = await _topic_of(authorizer, channel, ask) or channel
    standing = permissions.standing(Action.MANAGE_REPLICAS, ref.name, [channel])
    return replace(request, replica=replace(ref, standing=standing))  # type: ignore[type-var]  # all are dataclasses


async def _ask_as_user(
    authorizer: Authorizer, principal: Principal, request: Request[Any], ask: Ask
) -> Any:  # noqa: ANN401  the request's reply
    """Check a request whose contents decide what it needs, or else check what it declares."""
    check = partial(_check, authorizer, ask=ask)
    match request:
        case requests.Locate():
            found = await ask(request)
            return replace(found, channels=_seen(authorizer, found.channels))
        case requests.ListChannels():
            return await _list(authorizer, principal, request, ask)
        case requests.CreateChannel():
            return await _create(authorizer, request, ask)
        case requests.ChangeChannel():
            await _check_change(authorizer, request, ask)
        case requests.Broadcast():
            await _check_broadcast(authorizer, request, ask)
            return await _of_own_broadcast(principal, request, ask)
        case requests.GetBroadcast():
            return await _of_own_broadcast(principal, request, ask)
        case ReportReplicas():
            request = await readable_reports(request, check)
        case DescribeReplicas():
            return await describe_visible(authorizer, request, ask, check)
        case AdoptSnapshots(has_heads=False):
            # Without heads, the service adopts only what it would adopt by itself.
            await check(Action.READ, request.replica.channel)
        case requests.AppendControl(kind="vc-trim"):
            pass  # the node authorizes it
        case _:
            await _check_declared(authorizer, request, ask)
    return await ask(await _with_standing(authorizer, principal, request, ask))


async def _check_change(authorizer: Authorizer, request: requests.ChangeChannel, ask: Ask) -> None:
    name, count = request.name, request.partitions
    if count is not None:
        await _check(authorizer, Action.ADD_PARTITIONS, name, ask)
        if request == requests.ChangeChannel(name=name, partitions=count, vcid=request.vcid):
            return
    await _check_declared(authorizer, request, ask)
    if expiry.is_asked_for(request.attributes):
        await _check(authorizer, Action.DELETE, name, ask)


async def _check_declared(authorizer: Authorizer, request: Request[Any], ask: Ask) -> None:
    """Check the actions that a request declares, unless its node does that. Raises: Refused."""
    declared = declaration_of(request)
    actions = declared.actions
    if declared.service is Service.HANDLER:
        return
    channel = attrgetter(declared.channel)(request) if declared.channel else ""
    for action in actions:
        match NEEDS[action].resource:
            case Resource.CLUSTER:
                authorizer.check(action)
            case Resource.TOPIC if declared.channel:
                await _check(authorizer, action, channel, ask)
            case Resource.GROUP if declared.channel and declared.subscription:
                authorizer.check(action, getattr(request, declared.subscription), channel)
            case _:
                raise members_only()  # it does not say what the action applies to


def own_name(principal: Principal, name: str) -> str:
    """Prefix ``name`` with the user's name, so that the names of two users never collide."""
    return producer_prefix(principal.who.user) + name


def strip_user_prefix(principal: Principal, name: str) -> str:
    """Remove the prefix that ``own_name`` added."""
    return name.removeprefix(producer_prefix(principal.who.user))


async def _within_quotas(authorizer: Authorizer, ask: Ask, request: Request[Any]) -> Any:  # noqa: ANN401  the request's reply
    """Run a request, unless it would add more channels than a quota allows. Raises: Refused."""
    rules = authorizer.rules
    if rules is not None and isinstance(request, Adding):
        return await authorizer.channel_quotas.run(rules, request, ask)
    return await ask(request)


async def _check(authorizer: Authorizer, action: Action, name: str, ask: Ask) -> None:
    """Call ``Authorizer.check``, after looking up the topic if ``name`` may be a partition."""
    authorizer.check(action, name, await _topic_of(authorizer, name, ask))


async def _topic_of(authorizer: Authorizer, name: str, ask: Ask) -> str:
    """Return the topic of a partition if a permission of the caller depends on it, or ""."""
    if not authorizer.needs_topic(name, PRINCIPAL.get()):
        return ""
    found = await ask(requests.Locate(names=(name,)))
    return next((channel.topic for channel in found.channels), "")


async def _check_target(authorizer: Authorizer, name: str, ask: Ask) -> None:
    """Check the target of a broadcast. ``orders:0`` needs the permission to write to ``orders``."""
    topic = topic_if_first(name)
    if topic and not (await ask(requests.Locate(names=(name,)))).channels:
        # The first refusal reads the same as that for a hidden channel of this name.
        authorizer.check(Action.WRITE, name, topic)
        authorizer.check(Action.WRITE, topic)
    else:
        await _check(authorizer, Action.WRITE, name, ask)


async def _check_broadcast(authorizer: Authorizer, request: requests.Broadcast, ask: Ask) -> None:
    for name in request.targets:
        await _check_target(authorizer, name, ask)
    if isinstance(request, SendBroadcast) and (
        refusal := authorizer.forgery(named_channels([request.properties]), PRINCIPAL.get())
    ):
        raise Refused(refusal)


async def _create(
    authorizer: Authorizer, request: requests.CreateChannel, ask: Ask
) -> requests.Channel:
    refusal = authorizer.refusal(Action.CREATE, request.name, PRINCIPAL.get())
    if refusal is None:
        return cast("requests.Channel", await ask(request))
    # Opening an existing channel does not need the permission to manage it.
    if request.exist_ok:
        found = await ask(requests.Locate(names=(request.name,)))
        if seen := _seen(authorizer, found.channels):
            check_existing(request, (seen[0].attributes, seen[0].retention_age_s))
            return seen[0]
    principal = PRINCIPAL.get()
    text = explain(authorizer.permissions(principal), principal.who, Action.CREATE, request.name)
    raise Refused(Refusal(kind=ErrorCode.DENIED, message=text))


async def _list(
    authorizer: Authorizer, principal: Principal, request: requests.ListChannels, ask: Ask
) -> requests.Channels:
    """List one page of channels, reading only the name prefixes that the principal may see."""
    found: list[requests.Channel] = []
    for names in authorizer.permissions(principal).patterns_seen():
        begin = names.removesuffix("*")
        if not (
            begin.startswith(request.prefix)
            or Grant(right=Right.READ, names=names).fits(request.prefix)
        ):
            continue
        asked = replace(request, prefix=max(begin, request.prefix, key=len))
        grant = Grant(right=Right.READ, names=names)
        # ACLs can hide a whole page, and a client could not continue after an empty one.
        while True:
            page = await ask(asked)
            found += [
                channel for channel in _seen(authorizer, page.channels) if grant.fits(channel.name)
            ]
            has_more = page.more and names.endswith("*")
            if len(found) > request.limit or (has_more and (found or not page.channels)):
                return requests.Channels(channels=found[: request.limit], more=True)
            if not has_more:
                break
            asked = replace(asked, start_after=page.channels[-1].name)
    return requests.Channels(channels=found)


def _seen(authorizer: Authorizer, channels: Sequence[requests.Channel]) -> list[requests.Channel]:
    return [channel for channel in channels if authorizer.sees(channel.name, channel.topic)]


async def _of_own_broadcast(
    principal: Principal, request: requests.Broadcast | requests.GetBroadcast, ask: Ask
) -> requests.BroadcastInfo:
    """Run a broadcast request with its key and resources in the user's own namespace."""
    prefix = broadcast_prefix(principal.who.user)
    own: Request[Any] = replace(request, key=prefix + request.key)
    if isinstance(own, requests.Broadcast):
        resources = tuple(prefix + name for name in own.resources)
        own = replace(own, resources=resources, user_prefix=prefix)
    found = await ask(own)
    return cast("requests.BroadcastInfo", replace(found, key=found.key.removeprefix(prefix)))
