"""Authenticates Kafka clients with SASL or a certificate, and checks their permissions.

Users, keys and permissions are those of the streaming service. SCRAM proves a key without sending
it. PLAIN sends the key, so it is only offered over TLS. A missing permission is reported with
Kafka's own error codes, and a topic that the client may not see is reported as unknown.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from woodpecker.core.scram import HASHES
from woodpecker.kafka.connection import Last
from woodpecker.kafka.ports import KafkaRefusal, Partition, Topic, Topics
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.session_api import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.access import Right

if TYPE_CHECKING:
    from woodpecker.kafka.context import RequestContext

PLAIN = "PLAIN"
_ANYBODY = Principal()


# ----------------------------------------------------------------------------------------- login


async def begin(context: RequestContext, request: SaslHandshakeRequest) -> SaslHandshakeResponse:
    """Handle SaslHandshake, which selects a mechanism and lists the supported ones."""
    session = context.session
    offered = [*HASHES, PLAIN] if session.is_private else [*HASHES]
    session.mechanism = request.mechanism if request.mechanism in offered else ""
    session.scram = None
    session.is_bare = bool(session.mechanism) and session.version == 0
    error = Error.NONE if session.mechanism else Error.UNSUPPORTED_SASL_MECHANISM
    return SaslHandshakeResponse(error_code=error, mechanisms=offered)


async def authenticate(
    context: RequestContext, request: SaslAuthenticateRequest
) -> SaslAuthenticateResponse | Last:
    """Handle the next message of a login. A wrong one closes the connection."""
    if not context.session.mechanism:
        text = "a login must begin with a SASL handshake that selects the mechanism"
        return Last(
            SaslAuthenticateResponse(error_code=Error.ILLEGAL_SASL_STATE, error_message=text)
        )
    try:
        text = _answer(context, bytes(request.auth_bytes).decode())
    except (refusals.Refused, UnicodeDecodeError) as error:
        note(context, "log in to Kafka's port", "", refused=str(error))
        code = Error.SASL_AUTHENTICATION_FAILED
        return Last(SaslAuthenticateResponse(error_code=code, error_message=str(error)))
    if context.session.scram is None:  # the login is complete
        context.session.is_bare = False
    return SaslAuthenticateResponse(auth_bytes=text.encode())


def by_certificate(context: RequestContext) -> bool:
    """Log the client in as the user that its certificate names, and return whether one exists."""
    with suppress(refusals.Refused):
        context.session.principal = context.authorizer.admit(
            "", "", names=context.session.certified
        )
    return context.session.principal is not None


def _answer(context: RequestContext, text: str) -> str:
    """Return the server's next SASL message. Raises: refusals.Refused."""
    session, authorizer = context.session, context.authorizer
    if session.mechanism == PLAIN:
        name, key = [*text.split("\0"), "", "", ""][1:3]
        session.principal = authorizer.plain(name, key)
        return ""
    if session.scram is None:
        session.scram = authorizer.scram(session.mechanism, text)
        return session.scram.text
    login, session.scram = session.scram, None
    session.principal, last = login.finish(text)
    return last


# ----------------------------------------------------------------------------------- permissions


def refusal(context: RequestContext, right: Right, topic: str) -> KafkaRefusal | None:
    """Return why the client lacks this permission on the topic, or None if it has it."""
    found = context.authorizer.refusal(right, topic, context.session.principal or _ANYBODY)
    if found is None:
        return None
    reasons = {
        refusals.ErrorCode.NOT_FOUND: Error.UNKNOWN_TOPIC_OR_PARTITION,
        refusals.ErrorCode.DENIED: Error.TOPIC_AUTHORIZATION_FAILED,
    }
    return KafkaRefusal(reasons.get(found.kind, Error.LEADER_NOT_AVAILABLE), found.message)


def check(context: RequestContext, right: Right, topic: str) -> None:
    """Raise KafkaRefusal if the user lacks the permission. A topic hidden from them is unknown."""
    found = refusal(context, right, topic)
    if found is not None:
        note(context, right, topic, refused=found.message)
        raise found


def check_group(context: RequestContext, group: str) -> None:
    """Raise KafkaRefusal if the user may not use this consumer group."""
    found = context.authorizer.group_refusal(group, context.session.principal or Principal())
    if found is not None:
        note(context, "use group", group, refused=found.message)
        raise KafkaRefusal(Error.TOPIC_AUTHORIZATION_FAILED, found.message)


def note(context: RequestContext, what: str, topic: str, *, refused: str = "") -> None:
    """Record the client's action, or its refusal, in the audit log."""
    principal = replace(context.session.principal or Principal(), host=context.session.host)
    context.authorizer.note(what, topic, principal=principal, refused=refused)


async def open_partition(
    context: RequestContext, right: Right, topic: str, index: int
) -> Partition:
    """Check the client's permission and open the partition. Raises: KafkaRefusal."""
    check(context, right, topic)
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

    async def find(self, names: Sequence[str]) -> Sequence[Topic]:
        return self._seen(await self._topics.find(names))

    async def partition_counts(self, prefix: str) -> Mapping[str, int]:
        # Hidden topics count towards quotas too. The client never sees this result.
        return await self._topics.partition_counts(prefix)

    async def create(
        self, name: str, partitions: int, settings: Mapping[str, str], replication_factor: int = 1
    ) -> Topic:
        check(self._context, Right.MANAGE, name)
        made = await self._topics.create(name, partitions, settings, replication_factor)
        note(self._context, "create topic", name)
        return made

    async def delete(self, name: str) -> None:
        check(self._context, Right.MANAGE, name)
        await self._topics.delete(name)
        note(self._context, "delete topic", name)

    async def grow(self, name: str, partitions: int) -> Topic:
        check(self._context, Right.MANAGE, name)
        grown = await self._topics.grow(name, partitions)
        note(self._context, "change topic", name)
        return grown

    async def configure(self, name: str, settings: Mapping[str, str | None]) -> Topic:
        check(self._context, Right.MANAGE, name)
        changed = await self._topics.configure(name, settings)
        note(self._context, "change topic", name)
        return changed

    def _seen(self, topics: Iterable[Topic]) -> Sequence[Topic]:
        why = ((topic, refusal(self._context, Right.READ, topic.name)) for topic in topics)
        hidden = Error.UNKNOWN_TOPIC_OR_PARTITION
        return [topic for topic, no in why if no is None or no.reason is not hidden]
