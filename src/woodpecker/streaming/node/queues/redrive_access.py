"""Decides who may change the progress of a redrive [C1602].

The queue that it names may be in other logs, so their leaders are asked for its owner.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import InvalidRequest
from woodpecker.streaming import requests
from woodpecker.streaming.auth.authorizer import INSIDE, PRINCIPAL
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.redrive_cursors import (
    CURSOR_MAX_CHARS,
    cursor_for,
    is_redrive_cursor,
    named_by,
)
from woodpecker.streaming.core.read.start import channel_in
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.leader import NodeContext
from woodpecker.streaming.node.txn.peers import Peers
from woodpecker.streaming.ports import Dialer

ASKING_S = 5.0
PARTITIONS_AT_ONCE = 32

CursorRequest = requests.OpenCursor | requests.CommitCursor | requests.DeleteCursor
type _Found = list[tuple[requests.Channel, requests.QueueReport]]  # each with its partition


class RedriveAccess:
    """Authorizes the requests about such subscriptions on one node.

    Args:
        answer: answers a request on this node.
    """

    def __init__(
        self, context: NodeContext, dialer: Dialer | None, answer: Callable[[Any], Awaitable[Any]]
    ) -> None:
        self._authorizer, self._catalog, self._answer = context.authorizer, context.catalog, answer
        homes = Homes(context.records, context.stamps)
        self._peers = Peers(context.runtime, context.records, homes, dialer, self._answer_here)

    async def check(
        self, caller: ChannelAuthorizer, request: requests.Request[Any], fold: Fold
    ) -> None:
        """Authorize a request, by its queue if it is about a redrive. Raises: Refused."""
        if not (isinstance(request, CursorRequest) and is_redrive_cursor(request.cursor)):
            caller.check(request, fold)
            return
        vcid, cursor = request.vcid, request.cursor
        if refusal := caller.problem(Action.READ, fold, vcid):
            raise Refused(refusal)
        only_looks = isinstance(request, requests.OpenCursor) and not (
            request.attach or request.create
        )
        if caller.is_member or (only_looks and caller.sees_subscription(fold, vcid, cursor)):
            return
        permissions = self._authorizer.permissions(caller.principal)
        for name in (channel_in(fold, vcid).name, self._authorizer.topics.get(vcid)):
            if name and permissions.standing(Action.RESET_SUBSCRIPTION, cursor, [name]).manages:
                return
        if refusal := self._refusal(caller, cursor, await self._queues_of(cursor)):
            self._authorizer.note(
                Action.USE_SUBSCRIPTION, cursor, principal=caller.principal, refused=refusal.message
            )
            raise Refused(refusal)

    def _refusal(self, caller: ChannelAuthorizer, cursor: str, found: _Found) -> Refusal | None:
        authorizer, principal = self._authorizer, caller.principal
        if not found or any(
            authorizer.refusal(Action.READ, part.name, principal, part.topic) for part, _ in found
        ):
            # A hidden queue must look like a missing one.
            text = (
                f"{principal.who} may not change {cursor!r}, which stores the progress of a redrive. "
                "That needs the permission to reset its queue, or manage on the dead-letter channel"
            )
            return Refusal(kind=ErrorCode.DENIED, message=text)
        for part, queue in found:
            decide = partial(
                authorizer.owner_refusal, Action.RESET_SUBSCRIPTION, queue.name, principal
            )
            refusal = decide(queue.owner, (part.name,))
            if refusal is not None and (not part.topic or decide(queue.owner, (part.topic,))):
                return refusal
        return None

    async def _queues_of(self, cursor: str) -> _Found:
        """Return every part of a queue whose redrive uses this name. Raises: Refused: LATER."""
        found: _Found = []
        try:
            async with asyncio.timeout(ASKING_S):
                for first in await self._channels_of(cursor):
                    names = [partition_name(first.name, n) for n in range(first.partitions)]
                    ask = partial(self._queues_in, first.name, cursor)
                    for some in await in_pool(ask, names, PARTITIONS_AT_ONCE):
                        found += some
        except TimeoutError as error:
            text = f"the owner of the queue that {cursor!r} names cannot be looked up now"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text)) from error
        return found

    async def _channels_of(self, cursor: str) -> list[requests.Channel]:
        name, found = named_by(cursor)[0], []
        with suppress(InvalidRequest):  # no channel can have that name
            found.append(await self._catalog.find(name, lambda _: False))
        if len(cursor) == CURSOR_MAX_CHARS:
            longer = [n for n in self._catalog.copy.channels if n.startswith(name) and n != name]
            found += [await self._catalog.find(n, lambda _: True) for n in longer]
        return [channel for channel in found if channel is not None and not channel.topic]

    async def _queues_in(self, topic: str, cursor: str, partition: str) -> _Found:
        part = await self._catalog.find(partition, lambda _: True)
        if part is None:
            text = f"channel {topic!r} is being changed: try again"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text))
        asked = requests.ListQueues(
            pchannel=part.pchannel, vcid=part.vcid, name=named_by(cursor)[1]
        )
        queues = (await self._peers.ask(part.pchannel, asked)).queues
        return [(part, queue) for queue in queues if cursor_for(topic, queue.name) == cursor]

    async def _answer_here(self, request: requests.ListQueues) -> requests.QueueReports:
        # A queue that is hidden from the caller must count too.
        token = PRINCIPAL.set(INSIDE)
        try:
            reports: requests.QueueReports = await self._answer(request)
            return reports
        finally:
            PRINCIPAL.reset(token)
