"""Permission checks for the requests and batches that reach a node.

They identify channels by number while grants use names, so the node that knows the names checks
them.
"""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming import requests
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer
from woodpecker.streaming.core.access.acls import Resource
from woodpecker.streaming.core.access.permissions import NEEDS, Action
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.write.admission import gone
from woodpecker.streaming.node.catalog import NodeCatalog
from woodpecker.streaming.node.ownership import Recording, claim, owner_in
from woodpecker.streaming.requests import Request
from woodpecker.streaming.requests.base import declaration_of, members_only

_KNOWN_TOPICS = 100_000
_NOT_LOOKED_UP = Refusal(
    kind=ErrorCode.LATER,
    message="the channel's record is needed to check a grant, and was not read yet",
)


async def find_topic(authorizer: Authorizer, catalog: NodeCatalog, vcid: int, name: str) -> None:
    """Enter a channel into ``authorizer.topics``, unless the store is unreachable."""
    with suppress(WoodpeckerError):
        topic = await catalog.topic_of(vcid, name)
        if len(authorizer.topics) >= _KNOWN_TOPICS:
            authorizer.topics.clear()
        authorizer.topics[vcid] = topic


class ChannelAuthorizer:
    """Checks the channel permissions of the principal behind one stream or request.

    Create it in the task that serves the principal, because it reads ``PRINCIPAL``.
    """

    def __init__(self, authorizer: Authorizer) -> None:
        self.principal = PRINCIPAL.get()
        self.is_member = self.principal.who.is_member
        self._authorizer = authorizer
        self._rules: object = None
        self._known: dict[tuple[Action, int], Refusal | None] = {}

    def problem(self, action: Action, fold: Fold, vcid: int) -> Refusal | None:
        """Return the refusal if the principal lacks the permission for ``action`` on a channel.

        Returns None if the principal has it or the channel does not exist. The result is cached,
        because this is called for every batch.
        """
        if self.is_member:
            return None
        if self._rules is not self._authorizer.rules:
            self._rules = self._authorizer.rules
            self._known.clear()
        if (action, vcid) not in self._known:
            channel = fold.vchannels.get(vcid)
            if channel is None:
                return None
            if vcid not in self._authorizer.topics and self._authorizer.needs_topic(
                channel.name, self.principal
            ):
                return _NOT_LOOKED_UP
            # A stream may outlive any number of channels.
            if len(self._known) > len(Action) * len(fold.vchannels):
                self._known = {k: v for k, v in self._known.items() if k[1] in fold.vchannels}
            self._known[action, vcid] = self._judge(action, channel.name, vcid)
        return self._known[action, vcid]

    def subscription_problem(
        self, action: Action, fold: Fold, vcid: int, name: str
    ) -> Refusal | None:
        """Return the refusal unless the principal may read a channel and do this to a subscription.

        The ACLs of groups apply, because a queue is also the share group of the same name [C186].
        """
        refusal, channel = self.problem(Action.READ, fold, vcid), fold.vchannels.get(vcid)
        if refusal is not None or channel is None:
            return refusal
        decide = partial(
            self._authorizer.owner_refusal, action, name, self.principal, owner_in(fold, vcid, name)
        )
        refusal = decide((channel.name,))
        # Whoever manages a channel also manages the subscriptions in its partitions.
        if refusal is not None and (topic := self._authorizer.topics.get(vcid)):
            refusal = decide((topic,))
        if refusal is not None:
            self._authorizer.note(action, name, principal=self.principal, refused=refusal.message)
        return refusal

    @property
    def as_owner(self) -> str:
        """The owner of what the principal creates, or "" if the service has no users."""
        return self._authorizer.permissions(self.principal).caller

    def use_subscription(self, leader: Recording, vcid: int, name: str) -> None:
        """Check that the principal may use a queue or subscription, and claim it [C1500].

        Raises: Refused.
        """
        fold = leader.sequencer.fold
        if refusal := self.subscription_problem(Action.USE_SUBSCRIPTION, fold, vcid, name):
            raise Refused(refusal)
        claim(leader, vcid, name, self.as_owner)

    def sees_subscription(self, fold: Fold, vcid: int, name: str) -> bool:
        """Return whether a listing may show a subscription to the principal."""
        channel = fold.vchannels.get(vcid)
        permissions = self._authorizer.permissions(self.principal)
        return permissions.allow(Action.SEE_GROUP, name, "" if channel is None else channel.name)

    def visible(self, request: Request[Any], reply: object, fold: Fold) -> object:
        """Return a reply without the subscriptions that are hidden from the principal."""
        if isinstance(request, requests.ListCursors) and request.vcid:
            assert isinstance(reply, requests.CursorList)
            seen = [c for c in reply.cursors if self.sees_subscription(fold, c.vcid, c.cursor)]
            return reply if len(seen) == len(reply.cursors) else replace(reply, cursors=seen)
        return reply

    async def look_up(self, catalog: NodeCatalog, fold: Fold, vcid: int) -> None:
        """Find out which topic a channel belongs to. Call this before ``problem`` and ``check``.

        The log does not say whether ``db:1`` is a partition of ``db``. This asks the catalog
        once, and only if a grant depends on it. While the store is unreachable, the checks
        tell the client to try again later.
        """
        channel = fold.vchannels.get(vcid)
        if (
            channel is not None
            and vcid not in self._authorizer.topics
            and self._authorizer.needs_topic(channel.name, self.principal)
        ):
            await find_topic(self._authorizer, catalog, vcid, channel.name)

    def is_undecided(self, action: Action, fold: Fold, vcid: int) -> bool:
        """Whether ``look_up`` has anything to do. Cheaper than calling it for each batch."""
        return self.problem(action, fold, vcid) is _NOT_LOOKED_UP

    def _judge(self, action: Action, name: str, vcid: int) -> Refusal | None:
        refusal = self._authorizer.refusal(
            action, name, self.principal, self._authorizer.topics.get(vcid, "")
        )
        if refusal is not None:
            self._authorizer.note(action, name, principal=self.principal, refused=refusal.message)
        is_unseen = refusal is not None and refusal.kind is ErrorCode.NOT_FOUND
        return gone(vcid) if is_unseen else refusal

    def check(self, request: Request[Any], fold: Fold) -> None:
        """Authorize a request.

        Raises: Refused: the principal may not make this request.
        """
        if self.is_member:
            return
        match request:
            case requests.GetReadPoint(vcid=vcid):
                # A principal that can see the channel, such as a writer, may ask for its end.
                refusal = self.problem(Action.SEE, fold, vcid)
            case requests.ListCursors(vcid=0):
                refusal = self._authorizer.refusal(Action.OPERATE, "", self.principal)
            case requests.AppendControl(kind="vc-trim", vcid=vcid):
                refusal = self.problem(Action.TRIM, fold, vcid)
            case requests.CommitCursor(cursor=name, vcid=vcid, reset=True):
                refusal = self.subscription_problem(Action.RESET_SUBSCRIPTION, fold, vcid, name)
            case _:
                refusal = self._declared_problem(request, fold)
        if refusal is not None:
            raise Refused(refusal)

    def _declared_problem(self, request: Request[Any], fold: Fold) -> Refusal | None:
        declared, vcid = declaration_of(request), getattr(request, "vcid", None)
        for action in declared.actions:
            match NEEDS[action].resource:
                case Resource.CLUSTER:
                    refusal = self._authorizer.refusal(action, "", self.principal)
                case Resource.TOPIC if vcid is not None:
                    refusal = self.problem(action, fold, vcid)
                case Resource.GROUP if vcid is not None and declared.subscription:
                    name = getattr(request, declared.subscription)
                    refusal = self.subscription_problem(action, fold, vcid, name)
                case _:
                    raise members_only()  # it does not say what the action applies to
            if refusal is not None:
                return refusal
        return None

    def note_done(self, request: Request[Any], fold: Fold) -> None:
        """Add a successful request to the audit log, if it declares words for that."""
        what = declaration_of(request).audit_text(request)
        if what and (channel := fold.vchannels.get(getattr(request, "vcid", 0))) is not None:
            self._authorizer.note(what, channel.name, principal=self.principal)
