"""Who looks at the console, and what he may see.

Scripts show user and key with each request (``curl -u``). Pages do so once, and get a token that ends after some hours; it
never leaves their own storage but in a header, which no page of somebody else can send.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Protocol

from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.auth.authorizer import Authorizer, Principal, token_of
from woodpecker.streaming.core.access import Right
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

LIFE_MS = 12 * 3_600_000.0
MOST_LOGINS = 1_000
WRONG_KEY_MS = 1_000.0  # to wait after a wrong key: guessing takes for ever
LOGIN = "login"
LOG_IN = "log in"  # in the audit trail
BEARER, BASIC = "Bearer ", "Basic "

Visitor = Any
"""What a gate knows somebody by."""

VISITOR: ContextVar[Visitor] = ContextVar("visitor", default=None)
"""For whom a route works; None: everybody may see everything."""


def visiting_user() -> str:
    """The name of the user for whom a route works; "": the visitor may see everything."""
    visitor = VISITOR.get()
    return visitor.who.user if isinstance(visitor, Principal) else ""


class AccessDenied(Exception):
    """A visitor is told why. ``code`` login: nobody has said who he is, or that counts no longer."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.status = 401 if code == LOGIN else 404 if code == str(ErrorCode.NOT_FOUND) else 403


class AccessPolicy(Protocol):
    """Decides. Called in the event loop. ``how``: to say who one is, for who has not."""

    @property
    def how(self) -> str: ...

    @property
    def is_open(self) -> bool:
        """Whether whoever comes may see everything."""

    def admit(self, user: str, key: str) -> Visitor:
        """Who that is; ``user`` "": one who knows a secret of the service. Raises: Refused."""

    def is_current(self, visitor: Visitor) -> bool:
        """Whether what he was known by still counts."""

    def refusal(self, right: Right, name: str, visitor: Visitor, topic: str = "") -> Refusal | None:
        """Why he may not do that; None: he may."""

    def note(self, what: str, name: str, visitor: Visitor, refused: str = "") -> None:
        """For the audit trail: what he did, or was refused."""


class UsersOnly:
    """Lets in users with their keys, and who knows a secret of the service; everybody while it has neither."""

    how = "This service has users, or a secret."

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    @property
    def is_open(self) -> bool:
        """See ``AccessPolicy``."""
        return self._authorizer.is_open

    def admit(self, user: str, key: str) -> Visitor:
        """See ``AccessPolicy``. The key is shown as it is: the console listens on loopback only."""
        if user:
            return self._authorizer.plain(user, key)
        return self._authorizer.admit(BEARER + token_of(key.encode()), "")

    def is_current(self, visitor: Visitor) -> bool:
        """See ``AccessPolicy``."""
        return self._authorizer.is_current(visitor)

    def refusal(self, right: Right, name: str, visitor: Visitor, topic: str = "") -> Refusal | None:
        """See ``AccessPolicy``."""
        return self._authorizer.refusal(right, name, visitor or Principal(), topic)

    def note(self, what: str, name: str, visitor: Visitor, refused: str = "") -> None:
        """See ``AccessPolicy``."""
        what = f"{what} {'to' if what == LOG_IN else 'in'} the console"
        self._authorizer.note(what, name, principal=visitor or Principal(), refused=refused)


OWNER = "owner"


class OwnerOnly:
    """Lets in who has the link that a command has printed: other people on this machine have it not."""

    how = "Open the link that `woodpecker ui` has printed."
    is_open = False

    def admit(self, user: str, key: str) -> Visitor:
        """Nobody has a key of his own here."""
        raise Refused(Refusal(kind=ErrorCode.DENIED, message=self.how))

    def is_current(self, visitor: Visitor) -> bool:
        """Until the command ends."""
        return bool(visitor == OWNER)

    def refusal(self, right: Right, name: str, visitor: Visitor, topic: str = "") -> Refusal | None:
        """He may see everything."""
        return None

    def note(self, what: str, name: str, visitor: Visitor, refused: str = "") -> None:
        """There is no audit trail of one's own store."""


class Logins:
    """Tokens of pages. One event loop."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._known: dict[str, tuple[float, Visitor]] = {}  # until when, who; the oldest first

    def begin(self, visitor: Visitor) -> str:
        """A new token."""
        if len(self._known) >= MOST_LOGINS:
            del self._known[next(iter(self._known))]
        token = self._runtime.token() + self._runtime.token()
        self._known[token] = self._runtime.monotonic_ms() + LIFE_MS, visitor
        return token

    def find(self, token: str) -> Visitor | None:
        """Whose it is; None: nobody's any more."""
        until_ms, visitor = self._known.get(token, (0.0, None))
        return visitor if self._runtime.monotonic_ms() < until_ms else None


class Authenticator:
    """Who comes in. One event loop."""

    def __init__(self, find_gate: Callable[[], AccessPolicy], runtime: Runtime) -> None:
        self.logins = Logins(runtime)
        self._find_gate = find_gate
        self._runtime = runtime

    async def greet(self, shown: str) -> Visitor:
        """Who shows that header ``authorization``; None: whoever comes may see everything. Raises: TurnedAway."""
        gate = self._find_gate()
        if gate.is_open:
            return None
        if shown.startswith(BASIC):
            return await self._admit(gate, shown.removeprefix(BASIC))
        visitor = self.logins.find(shown.removeprefix(BEARER))
        if visitor is None or not gate.is_current(visitor):
            raise AccessDenied(LOGIN, gate.how)
        return visitor

    async def _admit(self, gate: AccessPolicy, shown: str) -> Visitor:
        try:
            text = b64decode(shown, validate=True).decode()
            # A user's name and a secret may contain colons; a key never does.
            user, _, key = text.partition(":") if text.startswith(":") else text.rpartition(":")
            return gate.admit(user, key) if ":" in text else gate.admit(text, "")
        except ValueError:
            raise AccessDenied(LOGIN, "the header authorization cannot be read") from None
        except Refused as error:
            gate.note(LOG_IN, "", None, error.refusal.message)
            await self._runtime.sleep_ms(WRONG_KEY_MS)
            raise AccessDenied(LOGIN, error.refusal.message) from None

    def check(self, right: Right | None, name: str, visitor: Visitor, topic: str = "") -> None:
        """Raises: TurnedAway: he may not do that to the channel ``name``, or is nobody any more."""
        gate = self._find_gate()
        if gate.is_open:
            return
        if visitor is None or not gate.is_current(visitor):
            raise AccessDenied(LOGIN, gate.how)
        refusal = None if right is None else gate.refusal(right, name, visitor, topic)
        if refusal is not None:
            gate.note(str(right), name, visitor, refusal.message)
            raise AccessDenied(str(refusal.kind), refusal.message)

    def check_reads_everything(self, log: str) -> None:
        """Raises: TurnedAway: ``VISITOR`` may not read every channel, as this log of the service requires."""
        gate, visitor = self._find_gate(), VISITOR.get()
        # Only the grant "*" fits the name "*".
        if not gate.is_open and gate.refusal(Right.READ, "*", visitor) is not None:
            text = f"log {log!r} holds data of all channels: reading it takes a grant to read '*'"
            gate.note("read log", log, visitor, text)
            raise AccessDenied(str(ErrorCode.DENIED), text)

    def note(self, what: str, name: str, visitor: Visitor) -> None:
        """He did that."""
        self._find_gate().note(what, name, visitor)

    def sees(self, name: str) -> bool:
        """Whether ``VISITOR`` may know of a channel."""
        gate, visitor = self._find_gate(), VISITOR.get()
        if gate.is_open:
            return True
        refusal = gate.refusal(Right.READ, name, visitor)
        return refusal is None or refusal.kind is not ErrorCode.NOT_FOUND
