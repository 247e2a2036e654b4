"""Authenticates the console's users and checks their permissions.

Scripts send user and key with each request (``curl -u``). Pages log in once and get a token that
expires after 12 hours, or when they log out. The token leaves the page's storage only in a header, which no other site's
page can send. An OAuth token works in its place, and a login that began with one ends with it.
"""

from base64 import b64decode
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.streaming.auth.authorizer import Authorizer, Principal, token_of
from woodpecker.streaming.auth.denials import explain
from woodpecker.streaming.core.access.callers import caller_text
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

LIFE_MS = 12 * 3_600_000.0
MOST_LOGINS = 1_000
WRONG_KEY_MS = 1_000.0  # The delay after a wrong key, which slows down guessing.
LOGIN = "login"
LOG_IN = "log in"  # The action's name in the audit log.
BEARER, BASIC = "Bearer ", "Basic "
HOW_TO_LOG_IN = "give a user's name with their key or password"
NEEDS_USERS = (
    "other machines can reach this console, and the service has no login: add a user with "
    "`woodpecker user add`, or set --http to 127.0.0.1 and leave --console-hosts out"
)

Visitor = Any
"""The identity that an ``AccessPolicy`` gives to an authenticated visitor."""

VISITOR: ContextVar[Visitor] = ContextVar("visitor", default=None)
"""The visitor whom the current request serves. None means that access is open to everybody."""
SHOWN_TOKEN: ContextVar[str] = ContextVar("shown token", default="")
"""The bearer token of the current request, which is a page's or an OAuth token, or ""."""


def visiting_user() -> str:
    """Return the current visitor's user and groups, or "" if the visitor may see everything."""
    visitor = VISITOR.get()
    return caller_text(visitor.who) if isinstance(visitor, Principal) else ""


class AccessDenied(Exception):
    """A refused request, with a message for the visitor.

    The code ``login`` means that credentials are missing or no longer valid.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.status = 401 if code == LOGIN else 404 if code == str(ErrorCode.NOT_FOUND) else 403


class AccessPolicy(Protocol):
    """Decides who may log in and what they may do. It is called on the event loop.

    ``how`` is the hint shown to a visitor who has not logged in.
    """

    @property
    def how(self) -> str: ...

    @property
    def is_open(self) -> bool:
        """Whether everybody may see everything without logging in."""

    def admit(self, user: str, key: str) -> Visitor:
        """Authenticate a visitor. If ``user`` is "", ``key`` is a secret of the service.

        Raises: Refused.
        """

    async def admit_token(self, token: str) -> Visitor:
        """Authenticate a visitor by an OAuth token. Raises: Refused."""

    def is_current(self, visitor: Visitor) -> bool:
        """Return whether the visitor's credential is still valid."""

    def refusal(
        self, action: Action, name: str, visitor: Visitor, topic: str = "", owner: str = ""
    ) -> Refusal | None:
        """Return why the visitor lacks this permission on ``name``, or None if they have it.

        ``owner`` is that of the subscription or group, if it has one.
        """

    def reads_everything(self, visitor: Visitor) -> bool:
        """Return whether the visitor may read every channel."""

    def patterns_seen(self, visitor: Visitor) -> list[str]:
        """Return sorted, non-overlapping patterns that include all channels that the visitor sees."""

    def note(self, what: str, name: str, visitor: Visitor, refused: str = "") -> None:
        """Record in the audit log what the visitor did or was refused."""


class UsersOnly:
    """The ``AccessPolicy`` that admits users by their key, and anybody with a service secret.

    While the service has neither users nor a secret, it admits everybody.
    """

    how = "This service requires a login."

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    @property
    def is_open(self) -> bool:
        return self._authorizer.is_open

    def admit(self, user: str, key: str) -> Visitor:
        """Check a key sent in clear text, which must arrive over loopback or a trusted proxy."""
        if user:
            return self._authorizer.basic(f"{user}:{key}")
        try:
            return self._authorizer.admit(BEARER + token_of(key.encode()), "")
        except Refused as error:
            if error.refusal.kind is not ErrorCode.DENIED:
                raise
            # The service's own advice is about the variables and files of its clients.
            problem = "that is not the cluster's secret" if key else "the login is empty"
            raise Refused(
                Refusal(kind=ErrorCode.DENIED, message=f"{problem}: {HOW_TO_LOG_IN}")
            ) from None

    async def admit_token(self, token: str) -> Visitor:
        return await self._authorizer.oauth(token)

    def is_current(self, visitor: Visitor) -> bool:
        return self._authorizer.is_current(visitor)

    def refusal(
        self, action: Action, name: str, visitor: Visitor, topic: str = "", owner: str = ""
    ) -> Refusal | None:
        principal = visitor or Principal()
        if owner:
            channels = (topic,) if topic else ()
            return self._authorizer.owner_refusal(action, name, principal, owner, channels)
        found = self._authorizer.refusal(action, name, principal, topic)
        if found is None or action is not Action.CREATE or found.kind is not ErrorCode.NOT_FOUND:
            return found
        # That a channel is missing is no reason against creating it. This text hides it as well.
        text = explain(self._authorizer.permissions(principal), principal.who, action, name)
        return Refusal(kind=ErrorCode.DENIED, message=text)

    def reads_everything(self, visitor: Visitor) -> bool:
        return self._authorizer.permissions(visitor or Principal()).reads_everything

    def patterns_seen(self, visitor: Visitor) -> list[str]:
        return self._authorizer.permissions(visitor or Principal()).patterns_seen()

    def note(self, what: str, name: str, visitor: Visitor, refused: str = "") -> None:
        what = f"{what} {'to' if what == LOG_IN else 'in'} the console"
        self._authorizer.note(what, name, principal=visitor or Principal(), refused=refused)


OWNER = "owner"


class OwnerOnly:
    """The ``AccessPolicy`` that admits only holders of the link printed by ``woodpecker ui``.

    This keeps out other users of the same machine.
    """

    how = "Open the link that `woodpecker ui` printed."
    is_open = False

    def admit(self, user: str, key: str) -> Visitor:
        """Always refuse, because this policy has no users or keys."""
        raise Refused(Refusal(kind=ErrorCode.DENIED, message=self.how))

    async def admit_token(self, token: str) -> Visitor:
        """Always refuse, because this policy knows no issuer."""
        return self.admit("", token)

    def is_current(self, visitor: Visitor) -> bool:
        """The link stays valid until the command exits."""
        return bool(visitor == OWNER)

    def refusal(
        self, action: Action, name: str, visitor: Visitor, topic: str = "", owner: str = ""
    ) -> Refusal | None:
        """The owner may see everything."""
        return None

    def reads_everything(self, visitor: Visitor) -> bool:
        return True

    def patterns_seen(self, visitor: Visitor) -> list[str]:
        return ["*"]

    def note(self, what: str, name: str, visitor: Visitor, refused: str = "") -> None:
        """Do nothing, because access to one's own store is not audited."""


class Logins:
    """Issues and looks up the login tokens of browser pages. Use it on one event loop."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        # Maps each token to its expiry time and its visitor, the oldest token first.
        self._known: dict[str, tuple[float, Visitor]] = {}

    def begin(self, visitor: Visitor) -> str:
        """Issue a new token, evicting the oldest if there are too many."""
        if len(self._known) >= MOST_LOGINS:
            del self._known[next(iter(self._known))]
        token = self._runtime.token() + self._runtime.token()
        self._known[token] = self._runtime.monotonic_ms() + LIFE_MS, visitor
        return token

    def end(self, token: str) -> None:
        """Refuse a token from now on. No other member has ever accepted it.

        Raises: InvalidRequest: it is an OAuth token.
        """
        if _is_oauth_token(token):
            raise InvalidRequest(
                "an OAuth token stays valid until it expires: only one from /login can be logged out"
            )
        self._known.pop(token, None)

    def find(self, token: str) -> Visitor | None:
        """Return the token's visitor, or None if the token is unknown or has expired."""
        until_ms, visitor = self._known.get(token, (0.0, None))
        return visitor if self._runtime.monotonic_ms() < until_ms else None


def _is_oauth_token(text: str) -> bool:
    """Tell a JSON Web Token from the tokens of pages, which have no dots."""
    return text.count(".") == 2


async def _admit(gate: AccessPolicy, shown: str) -> Visitor:
    """Authenticate the credentials of the scheme Basic. Raises: AccessDenied, Refused."""
    try:
        text = b64decode(shown, validate=True).decode()
    except ValueError:
        raise AccessDenied(LOGIN, "the Authorization header is malformed") from None
    if ":" not in text:
        return gate.admit(text, "")
    # Names, passwords and secrets may contain colons. Only a secret or a token has no name.
    user, _, key = text.partition(":") if text.startswith(":") else text.rpartition(":")
    try:
        return gate.admit(user, key)
    except Refused:
        if user or not _is_oauth_token(key):
            raise
    return await gate.admit_token(key.strip())


class Authenticator:
    """Applies the current ``AccessPolicy`` to console requests. Use it on one event loop."""

    def __init__(
        self, find_gate: Callable[[], AccessPolicy], runtime: Runtime, *, is_remote: bool = False
    ) -> None:
        self._is_remote = is_remote
        self.logins = Logins(runtime)
        self._find_gate = find_gate
        self._runtime = runtime

    async def greet(self, shown: str) -> Visitor:
        """Return the visitor named by an ``Authorization`` header, or None if access is open.

        Raises: AccessDenied. Unavailable: a token cannot be verified now.
        """
        gate = self._find_gate()
        if gate.is_open and self._is_remote:
            raise AccessDenied(str(ErrorCode.DENIED), NEEDS_USERS)
        if gate.is_open:
            return None
        token = shown.removeprefix(BEARER)
        SHOWN_TOKEN.set("" if shown.startswith(BASIC) else token)
        try:
            if shown.startswith(BASIC):
                return await _admit(gate, shown.removeprefix(BASIC))
            if _is_oauth_token(token):
                return await gate.admit_token(token)
        except Refused as error:
            gate.note(LOG_IN, "", None, error.refusal.message)
            if error.refusal.kind is ErrorCode.UNAVAILABLE:
                raise Unavailable(error.refusal.message) from None
            await self._runtime.sleep_ms(WRONG_KEY_MS)
            raise AccessDenied(LOGIN, error.refusal.message) from None
        visitor = self.logins.find(token)
        if visitor is None or not gate.is_current(visitor):
            raise AccessDenied(LOGIN, gate.how)
        return visitor

    def check(
        self, action: Action | None, name: str, visitor: Visitor, topic: str = "", owner: str = ""
    ) -> None:
        """Check that the visitor is still logged in and has the permission for ``action``.

        Raises: AccessDenied.
        """
        gate = self._find_gate()
        if gate.is_open:
            return
        if visitor is None or not gate.is_current(visitor):
            raise AccessDenied(LOGIN, gate.how)
        refusal = None if action is None else gate.refusal(action, name, visitor, topic, owner)
        if refusal is not None:
            gate.note(str(action), name, visitor, refusal.message)
            raise AccessDenied(str(refusal.kind), refusal.message)

    def check_token(self, token: str) -> None:
        """Check that a page's token has neither expired nor been logged out. Raises: AccessDenied."""
        if token and not _is_oauth_token(token) and self.logins.find(token) is None:
            raise AccessDenied(LOGIN, self._find_gate().how)

    def reads_everything(self) -> bool:
        """Return whether ``VISITOR`` may read every channel."""
        gate = self._find_gate()
        return gate.is_open or gate.reads_everything(VISITOR.get())

    def patterns_seen(self) -> list[str]:
        """Return sorted, non-overlapping patterns that include all channels that ``VISITOR`` sees."""
        gate = self._find_gate()
        return ["*"] if self.reads_everything() else gate.patterns_seen(VISITOR.get())

    def check_reads_everything(self, log: str) -> None:
        """Check that ``VISITOR`` may read every channel, as reading a log of the service requires.

        Raises: AccessDenied.
        """
        if not self.reads_everything():
            text = (
                f"log {log!r} contains data of all channels, so it needs the permission to read '*'"
            )
            self._find_gate().note("read log", log, VISITOR.get(), text)
            raise AccessDenied(str(ErrorCode.DENIED), text)

    def note(self, what: str, name: str, visitor: Visitor) -> None:
        """Record the visitor's action in the audit log."""
        self._find_gate().note(what, name, visitor)

    def allows(self, action: Action, name: str, topic: str = "") -> bool:
        """Return whether ``VISITOR`` has a permission. Listings filter by it, without an audit."""
        return not self.why_not(action, name, topic)

    def why_not(self, action: Action, name: str, topic: str = "", owner: str = "") -> str:
        """Return why ``VISITOR`` lacks a permission, or "" if they have it. Nothing is audited."""
        gate = self._find_gate()
        refusal = None if gate.is_open else gate.refusal(action, name, VISITOR.get(), topic, owner)
        return "" if refusal is None else refusal.message
