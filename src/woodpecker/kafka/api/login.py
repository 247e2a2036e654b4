"""Authenticates Kafka clients with SASL or a certificate, and checks their permissions.

Users, keys and permissions are those of the streaming service. SCRAM proves a key without sending
it. PLAIN sends the key, so it is only offered over TLS and by the test broker. OAUTHBEARER sends
a token, and is offered over TLS and on loopback.

A missing permission is reported with Kafka's own error codes. A topic that the client may not see
is reported as unknown, except to users who have only ACLs: as in Kafka, they are told that it is
forbidden, whether or not it exists.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.security.scram import HASHES
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.backend.topics import Topics
from woodpecker.kafka.connection.connection import HangUp, Last
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.oauthbearer import OAUTHBEARER, OBJECTION, read_first
from woodpecker.kafka.wire.session_api import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)
from woodpecker.kafka.wire.tables import Malformed
from woodpecker.streaming.auth.authorizer import GUARDED, OUTDATED, Principal
from woodpecker.streaming.auth.denials import explain
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.access.acls import Resource
from woodpecker.streaming.core.access.names import issuer_prefix
from woodpecker.streaming.core.access.permissions import NEEDS, Action, Permissions

if TYPE_CHECKING:
    from woodpecker.kafka.context import RequestContext

PLAIN = "PLAIN"
_LOG_IN = "log in to Kafka's port"
_ANYBODY = Principal()
_DENIED = {
    Resource.TOPIC: Error.TOPIC_AUTHORIZATION_FAILED,
    Resource.GROUP: Error.GROUP_AUTHORIZATION_FAILED,
    Resource.CLUSTER: Error.CLUSTER_AUTHORIZATION_FAILED,
    Resource.TRANSACTIONAL_ID: Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}


# ----------------------------------------------------------------------------------------- login


def begin(context: RequestContext, request: SaslHandshakeRequest) -> SaslHandshakeResponse:
    """Handle SaslHandshake, which selects a mechanism and lists the supported ones."""
    session = context.session
    offered = [*HASHES, PLAIN] if session.is_private or context.settings.is_for_tests else [*HASHES]
    if context.authorizer.verifier and (session.is_private or is_loopback(session.host)):
        offered.append(OAUTHBEARER)
    session.mechanism = request.mechanism if request.mechanism in offered else ""
    session.scram, session.objection = None, ""
    session.is_bare = bool(session.mechanism) and session.version == 0
    error = Error.NONE if session.mechanism else Error.UNSUPPORTED_SASL_MECHANISM
    return SaslHandshakeResponse(error_code=error, mechanisms=offered)


async def authenticate(
    context: RequestContext, request: SaslAuthenticateRequest
) -> SaslAuthenticateResponse | Last:
    """Handle the next message of a login. A wrong one closes the connection."""
    if (answer := authenticate_at_once(context, request)) is not None:
        return answer
    return await _by_token(context, bytes(request.auth_bytes).decode(errors="replace"))


def authenticate_at_once(
    context: RequestContext, request: SaslAuthenticateRequest
) -> SaslAuthenticateResponse | Last | None:
    """Do the same, or return None for a token, whose check may have to wait."""
    if not context.session.mechanism:
        text = "a login must begin with a SASL handshake that selects the mechanism"
        return Last(
            SaslAuthenticateResponse(error_code=Error.ILLEGAL_SASL_STATE, error_message=text)
        )
    if context.session.mechanism == OAUTHBEARER:
        return None
    try:
        text = _answer(context, bytes(request.auth_bytes).decode())
    except (refusals.Refused, UnicodeDecodeError) as error:
        note(context, _LOG_IN, "", refused=str(error))
        return _failed(str(error))
    if context.session.scram is None:  # the login is complete
        context.session.is_bare = False
    return SaslAuthenticateResponse(auth_bytes=text.encode())


async def _by_token(context: RequestContext, text: str) -> SaslAuthenticateResponse | Last:
    """Handle a message of OAUTHBEARER, which may also renew the session (KIP-368)."""
    session = context.session
    if session.objection:
        return _failed(session.objection)
    try:
        token, authzid = read_first(text)
        principal = await context.authorizer.oauth(token, session.host)
        user = principal.who.user
        if authzid not in ("", user, user.removeprefix(issuer_prefix(user))):
            raise _denied(f"the token of {principal.who} cannot log in on behalf of another user")
        _admit(context, principal)
    except Malformed as error:
        note(context, _LOG_IN, "", refused=str(error))
        return _failed(str(error))
    except refusals.Refused as error:
        note(context, _LOG_IN, "", refused=str(error))
        if error.refusal.kind is refusals.ErrorCode.UNAVAILABLE:
            # Java's clients give up after a failed authentication, but reconnect after this error.
            return _failed(str(error), Error.REQUEST_TIMED_OUT)
        session.objection = str(error)
        return SaslAuthenticateResponse(auth_bytes=OBJECTION.encode())
    session.is_bare = False
    # A lifetime of 0 would mean that the session never ends.
    return SaslAuthenticateResponse(session_lifetime_ms=max(1, int(_left_ms(context))))


def _failed(why: str, code: Error = Error.SASL_AUTHENTICATION_FAILED) -> Last:
    return Last(SaslAuthenticateResponse(error_code=code, error_message=why))


def _denied(why: str) -> refusals.Refused:
    return refusals.Refused(refusals.Refusal(kind=refusals.ErrorCode.DENIED, message=why))


def _left_ms(context: RequestContext) -> float:
    """Return the time until the session ends, which only one with a token does."""
    principal = context.session.principal
    if principal is None or principal.token is None:
        return math.inf
    return principal.token.left_ms(context.runtime.now_us())


def is_admitted(context: RequestContext) -> bool:
    """Return whether the client may make requests, with the login that it has now.

    [C302] A session ends with its token. As in Kafka, an idle connection stays open, because
    clients log in again only when they use it.
    """
    principal = context.session.principal
    if principal is None:
        return context.authorizer.is_open
    if context.authorizer.must_wait(principal):
        return False
    return principal.token is None or _left_ms(context) > 0


def admit_request(context: RequestContext, name: str) -> None:
    """Raise HangUp unless the client may make requests. A certificate can log it in now."""
    session = context.session
    if context.authorizer.must_wait(session.principal or _ANYBODY):
        # Clients give up after a denial, but connect again after this [C1015].
        raise HangUp(OUTDATED)
    if is_admitted(context) or (session.principal is None and by_certificate(context)):
        session.was_admitted = True
    elif session.principal is None:
        note(context, "connect to Kafka's port", "", refused="a request came before a login")
        raise HangUp(f"{name} came before a login: {about_users(context)}")
    else:
        note(context, "connect to Kafka's port", "", refused="the token has expired")
        raise HangUp("its token has expired, and it has not logged in again")


def about_users(context: RequestContext) -> str:
    """Say where this broker's users come from."""
    if context.settings.is_for_tests:
        return "see the test broker's option `users` in `woodpecker docs test-broker`"
    return GUARDED if context.authorizer.is_only_guarded else "see `woodpecker user`"


def within_session(context: RequestContext, wait_ms: int) -> int:
    """Shorten a wait for messages, so that it delivers none after the client's token has expired."""
    principal = context.session.principal
    if principal is None or principal.token is None:
        return wait_ms
    return int(min(wait_ms, _left_ms(context)))


def by_certificate(context: RequestContext) -> bool:
    """Log the client in as the user that its certificate names, and return whether one exists."""
    with suppress(refusals.Refused):
        _admit(context, context.authorizer.admit("", "", names=context.session.certified))
    return context.session.principal is not None


def _answer(context: RequestContext, text: str) -> str:
    """Return the server's next SASL message. Raises: refusals.Refused."""
    session, authorizer = context.session, context.authorizer
    if session.mechanism == PLAIN:
        name, key = [*text.split("\0"), "", "", ""][1:3]
        _admit(context, authorizer.plain(name, key))
        return ""
    if session.scram is None:
        session.scram = authorizer.scram(session.mechanism, text)
        return session.scram.text
    login, session.scram = session.scram, None
    principal, last = login.finish(text)
    _admit(context, principal)
    return last


def _admit(context: RequestContext, principal: Principal) -> None:
    session, before = context.session, context.session.principal
    is_other = before is not None and before.who.user != principal.who.user
    # The connection's fetch session and locks would pass to the other user. Groups may change,
    # because each request is checked against the current login.
    if before is not None and is_other and (before.token or principal.token):
        raise _denied(f"this connection belongs to {before.who}: connect again to change the user")
    session.principal = principal if principal.is_proxied else replace(principal, host=session.host)


# ----------------------------------------------------------------------------------- permissions


def permissions_of(context: RequestContext) -> Permissions:
    """Return what the client may do now."""
    return context.authorizer.permissions(context.session.principal or _ANYBODY)


def refusal(context: RequestContext, action: Action, name: str = "") -> KafkaRefusal | None:
    """Return why the client may not do this to the topic, group or id, or None if it may."""
    found = context.authorizer.refusal(action, name, context.session.principal or _ANYBODY)
    if found is None:
        return None
    if found.kind is refusals.ErrorCode.UNAVAILABLE:
        return KafkaRefusal(Error.LEADER_NOT_AVAILABLE, found.message)
    if found.kind is refusals.ErrorCode.NOT_FOUND and not permissions_of(context).has_only_acls:
        return KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, found.message)
    return forbidden(context, action, name)


def forbidden(context: RequestContext, action: Action, name: str) -> KafkaRefusal:
    """Return the authorization error for a refused action, whether or not ``name`` exists."""
    who = (context.session.principal or _ANYBODY).who
    text = explain(permissions_of(context), who, action, name)
    return KafkaRefusal(_DENIED[NEEDS[action].resource], text)


def check(context: RequestContext, action: Action, name: str = "") -> None:
    """Raise and audit the KafkaRefusal that ``refusal`` finds, if any."""
    found = refusal(context, action, name)
    if found is not None:
        note(context, action, name, refused=found.message)
        raise found


def check_letters(context: RequestContext, channels: set[bytes]) -> None:
    """Raise KafkaRefusal if the user may not write dead letters of these channels [C1101]."""
    if found := context.authorizer.forgery(channels, context.session.principal or _ANYBODY):
        raise KafkaRefusal(Error.INVALID_RECORD, found.message)


def check_group(context: RequestContext, group: str) -> None:
    """Raise KafkaRefusal if the user may not join this group or commit its offsets."""
    check(context, Action.USE_GROUP, group)


def note(context: RequestContext, what: str, topic: str, *, refused: str = "") -> None:
    """Record the client's action, or its refusal, in the audit log."""
    principal = replace(context.session.principal or Principal(), host=context.session.host)
    context.authorizer.note(what, topic, principal=principal, refused=refused)


async def open_partition(
    context: RequestContext, action: Action, topic: str, index: int
) -> LedPartition:
    """Check the client's permission and open the partition. Raises: KafkaRefusal."""
    check(context, action, topic)
    return await context.partitions.open(topic, index)


class SeenTopics:
    """Wraps ``Topics`` for one client: it hides topics, checks permissions and audits changes."""

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self._topics = context.topics

    @property
    def unfiltered(self) -> Topics:
        """All topics of the service, to decide what this client may do. Never show them to it."""
        return self._topics

    async def list(self, *, confirm: bool = False) -> Sequence[Topic]:
        return self._seen(await self._topics.list(confirm=confirm))

    async def find(self, names: Sequence[str], *, for_offsets: bool = False) -> Sequence[Topic]:
        return self._seen(await self._topics.find(names, for_offsets=for_offsets))

    async def partition_counts(self, prefix: str) -> Mapping[str, int]:
        # Hidden topics count towards quotas too. The client never sees this result.
        return await self._topics.partition_counts(prefix)

    async def create(
        self, name: str, partitions: int, settings: Mapping[str, str], replication_factor: int = 1
    ) -> Topic:
        check(self._context, Action.CREATE, name)
        made = await self._topics.create(name, partitions, settings, replication_factor)
        note(self._context, "create topic", name)
        return made

    async def delete(self, name: str, vcid: int = 0) -> None:
        check(self._context, Action.DELETE, name)
        await self._topics.delete(name, vcid)
        note(self._context, "delete topic", name)

    async def grow(self, name: str, partitions: int) -> Topic:
        check(self._context, Action.ADD_PARTITIONS, name)
        grown = await self._topics.grow(name, partitions)
        note(self._context, "change topic", name)
        return grown

    async def configure(self, name: str, settings: Mapping[str, str | None]) -> Topic:
        check(self._context, Action.CONFIGURE, name)
        changed = await self._topics.configure(name, settings)
        note(self._context, "change topic", name)
        return changed

    def _seen(self, topics: Iterable[Topic]) -> Sequence[Topic]:
        permissions = permissions_of(self._context)
        return [topic for topic in topics if permissions.allow(Action.SEE, topic.name)]
