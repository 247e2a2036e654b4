"""Authentication and authorization for every listener of a streaming process.

The decisions are made in ``core/access/permissions.py``. The rules are kept in the metadata store
(``streaming/metadata/access.py``) and reloaded every few seconds. While the store is unreachable,
the rules that were last read stay in force for ten minutes. After that, users are told to try again,
because they may have been removed [C1015].
"""

import hashlib
import hmac
import logging
import re
from base64 import b64decode
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.security import passes
from woodpecker.base.security.keyring import Keyring
from woodpecker.base.security.passes import BadPass, SigningKey
from woodpecker.base.security.scram import (
    HASHES,
    ITERATIONS,
    Challenge,
    ScramError,
    StoredKey,
    begin,
    challenge,
    salted,
    stored_of,
)
from woodpecker.log.rules.ids import MAX_NAME_CHARS
from woodpecker.streaming.auth.channel_quotas import ChannelQuotas
from woodpecker.streaming.auth.denials import explain, explain_ownership
from woodpecker.streaming.core.access.acls import Resource
from woodpecker.streaming.core.access.callers import caller_of
from woodpecker.streaming.core.access.events import Event
from woodpecker.streaming.core.access.grants import (
    ANYBODY,
    MEMBER,
    Rules,
    User,
    Who,
    known_by_certificate,
)
from woodpecker.streaming.core.access.names import CLUSTER_USER
from woodpecker.streaming.core.access.ownership import may_change, obstacle
from woodpecker.streaming.core.access.permissions import NEEDS, Action, Permissions
from woodpecker.streaming.core.access.tokens import (
    TOKEN_MAX_CHARS,
    Roster,
    TokenRefused,
    TokenVerdict,
    VerifiedToken,
)
from woodpecker.streaming.core.access.unmatched import unmatched
from woodpecker.streaming.core.queues.dead_letters import forgery
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

if TYPE_CHECKING:
    from woodpecker.streaming.auth.verifier import TokenVerifier

BEARER, BASIC = "Bearer ", "Basic "
_OLD_PURPOSE = b"woodpecker.streaming.v1"
_CLUSTER_SALT = b"woodpecker cluster"
_KNOWN_CALLERS = 2_000
_KNOWN_DECISIONS = 50_000
_CLOSED = Rules(demands_secret=True)
_KNOWN_PASSWORDS = 1_000  # cached, because each takes a millisecond to check
_CLUSTER_TOKEN = re.compile("[0-9a-f]{64}")
# Each native call is a login, so the audit log has one for each user and host in this time.
_LOGIN_NOTED_MS = 3_600_000
_FORGET_MS = 60_000
# The console's login names its visitor's groups.
_SCRAM_MAX_CHARS = TOKEN_MAX_CHARS + 1_000

HOW_TO_SHOW = (
    "give the shared secret with WOODPECKER_SECRET_FILE (secret_file=, or --secret-file for a server), or the key of "
    "a user with WOODPECKER_KEY (key=)"
)
GUARDED = (
    "other machines can reach this server, so it refuses anonymous clients: add a user with "
    "`woodpecker user add`, or start it with --allow-anonymous (`woodpecker docs security`)"
)
OUTDATED = (
    "this member has not been able to read the users and permissions for ten minutes, so it serves "
    "no user until the metadata store answers; `woodpecker status` gives the cause"
)
NO_ISSUER = "this server accepts no OAuth tokens: start it with --oauth-issuer, or use a key"

_log = logging.getLogger("woodpecker.access")


@dataclass(frozen=True, slots=True, kw_only=True)
class Principal:
    """The sender of a request, and the credential that proved their identity.

    A principal stops being valid when that credential is revoked.

    Attributes:
        host: the host that the request came from, or "" if it is unknown.
        is_inner: whether this is a process of the service that has already checked its own caller.
        is_proxied: whether the console is asking for a visitor, whose host is unknown.
        is_forwarded: whether a member is asking for this caller. ``key`` is then the member's.
        token: the OAuth token, if that was the credential.
        clock_problem: why its signature did not count, if an open service admits it nevertheless.
    """

    who: Who = ANYBODY
    key: bytes = b""
    certificate: str = ""
    host: str = ""
    is_inner: bool = False
    is_proxied: bool = False
    is_forwarded: bool = False
    token: VerifiedToken | None = None
    clock_problem: str = ""

    def acting_for(self, caller: Principal | None) -> Principal:
        """Return the principal of a request that this one says it forwards for ``caller``.

        [C211] The request gets the caller's permissions. Only a member is believed.
        """
        if caller is None or not self.who.is_member:
            return self
        return Principal(who=caller.who, host=caller.host, key=self.key, is_forwarded=True)


INSIDE = Principal(who=MEMBER, is_inner=True)
PRINCIPAL: ContextVar[Principal] = ContextVar("principal")
"""The principal of the current request. Transports set it for all work that a request starts.

It has no default, so that a transport which forgets to set it fails instead of admitting everyone.
"""
ON_BEHALF: ContextVar[Principal | None] = ContextVar("on behalf", default=None)
"""The caller whose request this member is forwarding. Transports send their user and host."""


@contextmanager
def on_behalf_of_caller() -> Iterator[None]:
    """Give the calls and streams that begin in this block the current principal's permissions."""
    caller = PRINCIPAL.get()
    token = ON_BEHALF.set(None if caller.is_inner else caller)
    try:
        yield
    finally:
        ON_BEHALF.reset(token)


class Authorizer:
    """Authenticates the callers of one process and checks their permissions.

    A caller proves their identity with a request signature in the headers (``base/security/passes.py``), the
    token of the cluster, SCRAM, a plain key or an OAuth token on a private connection, or a client
    certificate. Use it on one event loop.

    Args:
        is_guarded: refuse anonymous callers even if the service has no users and no secret.

    Attributes:
        rules: the rules as last read. None means that they were never read, and only members of the
            cluster are admitted.
        on_event: receives the events for the audit log.
        topics: maps a vcid to the topic of which that channel is a partition, or to "". It holds
            what grants and quotas have needed so far.
        verifier: verifies OAuth tokens. Like a configured secret, it closes the service to strangers.
        super_users: the users who may do everything, whatever the rules say. Only the test broker
            has any, and it names them before they connect.
    """

    def __init__(
        self,
        keyring: Keyring,
        runtime: Runtime,
        rules: Rules | None = None,
        verifier: TokenVerifier | None = None,
        *,
        is_guarded: bool = False,
    ) -> None:
        self._is_guarded = is_guarded
        self.rules = rules
        self._is_outdated = False
        self.verifier = verifier
        self.super_users: frozenset[str] = frozenset()
        if verifier is not None:
            verifier.on_withdrawal = self.tell
        self._noted_ms: dict[tuple[str, str], float] = {}  # logins with tokens, by user and host
        self._forgot_ms = runtime.monotonic_ms()
        self._roster = Roster(_CLOSED)
        self.on_event: Callable[[Event], None] = lambda _: None
        self.topics: dict[int, str] = {}
        self.channel_quotas = ChannelQuotas()
        self._keyring = keyring
        self._runtime = runtime
        # Maps each secret to its stored key and to its bearer token.
        self._members: dict[bytes, tuple[StoredKey, str]] = {}
        self._passwords: dict[bytes, Principal] = {}
        self._scram_secrets: dict[tuple[bytes, str], StoredKey] = {}  # by secret and hash
        self._permissions: dict[tuple[Who, str], Permissions] = {}  # by caller and host
        # Each key begins with the caller's name and groups.
        self._decisions: dict[tuple[object, ...], Refusal | None] = {}
        self._watchers: dict[int, Callable[[], None]] = {}
        self._watched = 0
        self._unmatched: set[str] = set()

    @property
    def token_prefixes(self) -> tuple[str, ...]:
        """How the principals begin that tokens can name here."""
        return self.verifier.prefixes if self.verifier else ()

    # --- changes of rules and secrets ---

    def follow(self, rules: Rules) -> None:
        """Apply ``rules`` from now on, and notify the watchers if they have changed."""
        self._is_outdated = False
        if rules == self.rules:
            return
        self.rules = rules
        self._keyring.keep(rules.secrets)
        self._passwords.clear()
        self._permissions.clear()
        self._decisions.clear()
        self.tell()
        if self.verifier is not None or rules.has_groups_or_issuers:
            found = set(unmatched(rules, self.token_prefixes).values())
            for text in sorted(found - self._unmatched):
                _log.warning("%s", text)
            self._unmatched = found

    def distrust_rules(self) -> None:
        """Serve no user until the next ``follow``, unless the rules have none [C1015]."""
        if not self._is_outdated and self.rules is not None and not self.rules.is_open:
            _log.error("%s", OUTDATED)
            self._is_outdated = True
            self.tell()

    def must_wait(self, principal: Principal) -> bool:
        """Return whether the rules are too old to decide about ``principal``."""
        return self._is_outdated and not principal.who.is_member

    def tell(self) -> None:
        """Notify all watchers that rules or secrets have changed, so they recheck their clients."""
        for on_change in list(self._watchers.values()):
            on_change()

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_change`` whenever somebody may have lost a permission.

        Returns: a function that stops the notifications.
        """
        self._watched += 1
        number = self._watched
        self._watchers[number] = on_change
        return lambda: self._watchers.pop(number, None) and None

    def note_own(self, event: Event) -> None:
        """Record in the audit log what the service did or found unasked, unless it is open."""
        if not self.is_open:
            self.on_event(event)

    def note(self, what: str, name: str = "", *, principal: Principal, refused: str = "") -> None:
        """Record in the audit log what ``principal`` did or was refused.

        Nothing is recorded while the service is open to everyone, or for an inner principal.
        """
        if not self.is_open and not principal.is_inner:
            # Programs that read the trail know the refusals on channels by the names of grants.
            if isinstance(what, Action) and NEEDS[what].resource is Resource.TOPIC:
                what = NEEDS[what].right or what
            who = str(principal.who)
            self.on_event(
                Event(who=who, what=what, name=name, host=principal.host, refused=refused)
            )

    # --- authorization ---

    @property
    def is_open(self) -> bool:
        """Whether everyone is admitted and may do everything."""
        return not self._is_guarded and self._lacks_logins

    @property
    def is_only_guarded(self) -> bool:
        """Whether anonymous callers are refused only because other machines can connect."""
        return self._is_guarded and self._lacks_logins

    @property
    def _lacks_logins(self) -> bool:
        if self.rules is None or self.verifier is not None:
            return False
        return self.rules.is_open and not self._keyring.given

    def permissions(self, principal: Principal) -> Permissions:
        """Return what ``principal`` may do now. Until the rules are read, only members may act."""
        key = principal.who, principal.host
        if key not in self._permissions:
            if len(self._permissions) >= _KNOWN_CALLERS:
                self._permissions.clear()
            who = MEMBER if principal.who.user in self.super_users else principal.who
            self._permissions[key] = Permissions(self.rules or _CLOSED, who, principal.host)
        return self._permissions[key]

    def refusal(
        self, action: Action, name: str, principal: Principal, topic: str = ""
    ) -> Refusal | None:
        """Return why ``principal`` may not do this to ``name``, or None if they may.

        The code is NOT_FOUND if the principal may not know that the channel exists, DENIED if they
        only lack this permission, and UNAVAILABLE if the rules were never read. The decision is
        cached, because every batch and heartbeat needs one.

        Args:
            topic: as for ``Permissions.allow``.
        """
        who = principal.who
        if who.is_member:
            return None
        if self.rules is None:
            return unread()
        if self._is_outdated:
            return outdated()
        if self.rules.is_open:
            return None
        key = who.user, who.groups, principal.host, action, name, topic
        try:
            return self._decisions[key]
        except KeyError:
            found = self._decide(action, name, principal, topic)
        if len(self._decisions) >= _KNOWN_DECISIONS:
            self._decisions.clear()
        if len(name) <= MAX_NAME_CHARS:
            self._decisions[key] = found
        return found

    def _decide(
        self, action: Action, name: str, principal: Principal, topic: str
    ) -> Refusal | None:
        permissions = self.permissions(principal)
        if permissions.allow(action, name, topic):
            return None
        is_channel = NEEDS[action].resource is Resource.TOPIC
        if is_channel and not permissions.allow(Action.SEE, name, topic):
            return Refusal(kind=ErrorCode.NOT_FOUND, message=f"there is no channel {name!r}")
        text = explain(permissions, principal.who, action, name)
        return Refusal(kind=ErrorCode.DENIED, message=text)

    def owner_refusal(
        self,
        action: Action,
        name: str,
        principal: Principal,
        owner: str | None,
        channels: tuple[str, ...] = (),
    ) -> Refusal | None:
        """Return why ``principal`` may not do this to a subscription, queue or group [C1010].

        Args:
            owner: as for ``may_change``.
            channels: those that it reads.
        """
        who = principal.who
        if who.is_member:
            return None
        if self.rules is None or self._is_outdated:
            return unread() if self.rules is None else outdated()
        if self.rules.is_open:
            return None
        key = who.user, who.groups, principal.host, action, name, owner, channels
        if key in self._decisions:
            return self._decisions[key]
        permissions, found = self.permissions(principal), None
        if not may_change(standing := permissions.standing(action, name, channels), owner):
            text = explain_ownership(permissions, who, action, name, obstacle(standing, owner))
            found = Refusal(kind=ErrorCode.DENIED, message=text)
        if len(self._decisions) >= _KNOWN_DECISIONS:
            self._decisions.clear()
        if len(name) <= MAX_NAME_CHARS and len(channels) <= 1:
            self._decisions[key] = found
        return found

    def check(self, action: Action, name: str = "", topic: str = "") -> None:
        """Raise ``Refused`` if ``refusal`` finds a reason to refuse the current principal."""
        refusal = self.refusal(action, name, PRINCIPAL.get(), topic)
        if refusal is not None:
            raise Refused(refusal)

    def forgery(self, channels: Collection[bytes], principal: Principal) -> Refusal | None:
        """Return why ``principal`` may not write dead letters of these channels, if so [C1101]."""
        text = forgery(channels, lambda name: self.refusal(Action.WRITE, name, principal) is None)
        return Refusal(kind=ErrorCode.INVALID, message=text) if text else None

    def sees(self, name: str, topic: str = "") -> bool:
        """Return whether the current principal may know that the channel ``name`` exists."""
        return self.permissions(PRINCIPAL.get()).allow(Action.SEE, name, topic)

    def needs_topic(self, name: str, principal: Principal) -> bool:
        """Return whether ``refusal`` needs the topic of ``name``, which costs a record lookup."""
        return self.permissions(principal).depends_on_topic(name)

    def is_current(self, principal: Principal) -> bool:
        """Return whether the credential that authenticated ``principal`` is still valid."""
        who, rules = principal.who, self.rules
        if rules is None or principal is INSIDE:
            return True
        if self.must_wait(principal):
            return False
        # The member that forwards a stream checks its caller's credential.
        if who.is_member or principal.is_forwarded:
            return any(key.stored == principal.key for key, _ in self._secrets())
        if principal.token is not None:
            is_valid = self.verifier is not None and self.verifier.is_current(principal.token)
            return is_valid and not self._admitted.problem(who)
        user = rules.users.get(who.user)
        if user is None:
            return self.is_open
        if principal.certificate:
            return user.certificate == principal.certificate
        return principal.key in user.credentials

    # --- authentication ---

    async def authenticate(
        self, shown: str, path: str, *, names: Sequence[str], is_private: bool, host: str
    ) -> Principal:
        """Like ``admit``, but also accept an OAuth token. Raises: Refused."""
        token = shown.removeprefix(BEARER)
        if token == shown or _CLUSTER_TOKEN.fullmatch(token) or self.is_open:
            return self.admit(shown, path, names=names, is_private=is_private)
        if self.verifier is None and "." not in token:
            return self.admit(shown, path)
        if not is_private and not is_loopback(host):
            text = "an OAuth token is accepted only over TLS, or from this machine"
            raise Refused(Refusal(kind=ErrorCode.DENIED, message=text))
        return await self.oauth(token, host)

    async def oauth(self, token: str, host: str = "") -> Principal:
        """Authenticate a user by an OAuth token. Use this only on private connections.

        Raises: Refused: DENIED, or UNAVAILABLE if the issuer's keys or the rules are missing.
        """
        if self.verifier is None:
            raise Refused(Refusal(kind=ErrorCode.DENIED, message=NO_ISSUER))
        if self.rules is None:
            raise Refused(unread())
        if self._is_outdated:
            raise Refused(outdated())
        try:
            verified = await self.verifier.verify(token)
            principal = Principal(who=self._admitted.user_of(verified), host=host, token=verified)
        except TokenRefused as error:
            self.verifier.verdicts[error.verdict] += 1
            raise
        self.verifier.verdicts[TokenVerdict.ACCEPTED] += 1
        self._forget_absent(self.verifier)
        self._note_login(principal)
        return principal

    @property
    def _admitted(self) -> Roster:
        if self.rules is not None and self._roster.rules is not self.rules:
            self._roster = Roster(self.rules)
        return self._roster

    def _forget_absent(self, verifier: TokenVerifier) -> None:
        """Now and then, free what is cached about callers, because groups admit any number."""
        now_ms = self._runtime.monotonic_ms()
        if now_ms - self._forgot_ms < _FORGET_MS:
            return
        self._forgot_ms = now_ms
        verifier.forget_expired()
        noted = self._noted_ms.items()
        self._noted_ms = {key: at_ms for key, at_ms in noted if now_ms - at_ms < _LOGIN_NOTED_MS}
        self._permissions = {k: v for k, v in self._permissions.items() if not k[0].groups}
        self._decisions = {k: v for k, v in self._decisions.items() if not k[1]}

    def _note_login(self, principal: Principal) -> None:
        key, now_ms = (principal.who.user, principal.host), self._runtime.monotonic_ms()
        if key in self._noted_ms and now_ms - self._noted_ms[key] < _LOGIN_NOTED_MS:
            return
        if len(self._noted_ms) >= _KNOWN_DECISIONS:
            self._noted_ms.clear()
        self._noted_ms[key] = now_ms
        self.note("log in with a token", principal=principal)

    def admit(
        self, shown: str, path: str, *, names: Sequence[str] = (), is_private: bool = False
    ) -> Principal:
        """Authenticate a request and return its principal.

        Args:
            shown: the value of the ``authorization`` header, or "" if there is none.
            names: the common names in the client's certificate.
            is_private: whether the connection is safe from eavesdropping.

        Raises: Refused: DENIED, or UNAVAILABLE if the rules were never read or are too old.
        """
        if shown.startswith(passes.SCHEME):
            found, why = self._by_proof(shown, path)
        elif shown.startswith(BEARER):
            found, why = self._by_token(shown.removeprefix(BEARER)), ""
        elif shown.startswith(BASIC):
            found, why = self._by_basic(shown.removeprefix(BASIC), is_private=is_private)
        else:
            found = self._by_certificate(names)
            why = (
                f"no user has the name in this certificate, {names[0]!r}: {HOW_TO_SHOW}"
                if names
                else ""
            )
        if found is not None and not self.must_wait(found):
            return found
        if self.rules is None:
            raise Refused(unread())
        if self._is_outdated:
            raise Refused(outdated())
        if self.is_open:
            return Principal(clock_problem="" if passes.skew_ms_in(why) is None else why)
        if self.is_only_guarded and not shown:
            why = GUARDED
        text = why or f"the token of this cluster is missing or wrong: {HOW_TO_SHOW}"
        if self.verifier is not None and not shown:
            text += ", or an OAuth token with WOODPECKER_OAUTH_TOKEN (token=)"
        raise Refused(Refusal(kind=ErrorCode.DENIED, message=text))

    def _by_proof(self, shown: str, path: str) -> tuple[Principal | None, str]:
        try:
            found = passes.read(shown, path)
        except BadPass as error:
            return None, f"the authorization header cannot be read: {error}"
        now_ms = self._runtime.now_us() // 1000
        if not found.is_timely(now_ms):
            return None, passes.skew_text(found.at_ms - now_ms)
        if not found.user:
            key = found.fits(key for key, _ in self._secrets())
            return (None if key is None else Principal(who=MEMBER, key=key.stored)), ""
        user = self._user(found.user)
        key = None if user is None else found.fits(key.sha256 for key in user.keys)
        if key is None:
            return None, _wrong_key(found.user)
        return Principal(who=Who(user=found.user), key=key.stored), ""

    def _by_token(self, token: str) -> Principal | None:
        """Check a bearer token, as sent by clients in other languages."""
        for key, known in self._secrets():
            if hmac.compare_digest(token.encode(), known.encode()):
                return Principal(who=MEMBER, key=key.stored)
        return None

    def _by_basic(self, text: str, *, is_private: bool) -> tuple[Principal | None, str]:
        if not is_private:
            return (
                None,
                "a plain key is accepted only over TLS; without TLS, send a proof of the key",
            )
        try:
            credential = b64decode(text, validate=True).decode()
        except ValueError:
            return None, "the authorization header cannot be read"
        try:
            return self.basic(credential), ""
        except Refused as error:
            return None, str(error)

    def _by_certificate(self, names: Sequence[str]) -> Principal | None:
        for name in names if self.rules is not None else ():
            who = known_by_certificate(self.rules, name) if self.rules else ANYBODY
            if who.user:
                return Principal(who=who, certificate=name)
        return None

    # --- protocols with their own login ---

    def basic(self, credential: str) -> Principal:
        """Authenticate ``USER:KEY`` or ``USER:PASSWORD``, as ``plain`` does.

        Both parts may contain colons, but no user's name continues another's after a colon.
        """
        head = credential[: MAX_NAME_CHARS + 1]
        names = [head[:at] for at, char in enumerate(head) if char == ":"] or [""]
        # The refusal repeats the name, so it must not include a part of the password.
        name = next(
            (candidate for candidate in names if self._user(candidate) is not None), names[0]
        )
        return self.plain(name, credential[len(name) + 1 :])

    def plain(self, name: str, key: str) -> Principal:
        """Authenticate a user by a plain key or password. Use this only on private connections.

        Raises: Refused: DENIED.
        """
        remembered = hashlib.sha256(f"{name}\n{key}".encode()).digest()
        if remembered in self._passwords:
            return self._passwords[remembered]
        user = self._user(name)
        made = None if user is None else _matching_credential(user, key.encode())
        if made is None:
            raise _denied(name)
        if len(self._passwords) >= _KNOWN_PASSWORDS:
            self._passwords.pop(next(iter(self._passwords)))
        found = self._passwords[remembered] = Principal(who=Who(user=name), key=made)
        return found

    def scram(self, mechanism: str, first: str) -> ScramLogin:
        """Begin a SCRAM login with the client's first message.

        Raises: Refused: DENIED if the message is malformed.
        """
        try:
            start = begin(first, _SCRAM_MAX_CHARS)
        except ScramError as error:
            raise Refused(Refusal(kind=ErrorCode.DENIED, message=str(error))) from error
        if start.user.partition(":")[0] == CLUSTER_USER:
            asked = challenge(start, _CLUSTER_SALT, self._runtime.token())
            return ScramLogin(authorizer=self, asked=asked, hash_name=HASHES[mechanism])
        user = self._user(start.user)
        # An unknown user gets a salt too, so that the response does not reveal who exists.
        salt = hashlib.sha256(self._secret_salt + start.user.encode()).digest()[: passes.SALT_BYTES]
        salt = user.salt if user is not None and user.keys else salt
        iterations = ITERATIONS
        if user is not None and (password := user.password(mechanism)) is not None:
            salt, iterations = password.salt, password.iterations
        asked = challenge(start, salt, self._runtime.token(), iterations)
        return ScramLogin(authorizer=self, asked=asked, hash_name=HASHES[mechanism])

    def scram_keys(self, name: str, hash_name: str) -> Iterator[tuple[StoredKey, Principal]]:
        """Yield each key that is valid for a SCRAM login as ``name``, with its principal."""
        first, _, acting_as = name.partition(":")
        if first != CLUSTER_USER:
            user = self._user(name)
            for key in () if user is None else user.keys:
                stored = getattr(key, hash_name)
                yield stored, Principal(who=Who(user=name), key=stored.stored)
            for password in () if user is None else user.passwords:
                if HASHES[password.mechanism] == hash_name:
                    yield password.key, Principal(who=Who(user=name), key=password.key.stored)
            return
        who = caller_of(acting_as)
        for secret in self._keyring.all:
            stored = self._scram_key_of(secret, hash_name)
            member = passes.stored_pass(passes.member_pass(secret)).stored
            if not acting_as:
                yield stored, Principal(who=MEMBER, key=member)
            elif not self._admitted.problem(who):
                # The console checks its visitor's credential, which may be a token.
                yield stored, Principal(who=who, key=member, is_proxied=True, is_forwarded=True)

    def _scram_key_of(self, secret: bytes, hash_name: str) -> StoredKey:
        """Derive and cache a secret's SCRAM key, so that login attempts cannot stall the loop."""
        if (secret, hash_name) not in self._scram_secrets:
            valid = self._keyring.all
            known = {key: stored for key, stored in self._scram_secrets.items() if key[0] in valid}
            known[secret, hash_name] = stored_of(
                salted(secret, _CLUSTER_SALT, hash_name), hash_name
            )
            self._scram_secrets = known
        return self._scram_secrets[secret, hash_name]

    @property
    def _secret_salt(self) -> bytes:
        return b"".join(self._keyring.all)

    def _user(self, name: str) -> User | None:
        return None if self.rules is None else self.rules.users.get(name)

    def _secrets(self) -> Iterator[tuple[StoredKey, str]]:
        secrets = self._keyring.all
        for secret in secrets:
            if secret not in self._members:
                if len(self._members) > len(secrets):
                    self._members.clear()
                key = passes.stored_pass(passes.member_pass(secret))
                self._members[secret] = key, token_of(secret)
            yield self._members[secret]


@dataclass(frozen=True, slots=True, kw_only=True)
class ScramLogin:
    """A SCRAM login in progress. Send ``text``, then pass the client's response to ``finish``."""

    authorizer: Authorizer
    asked: Challenge
    hash_name: str

    @property
    def text(self) -> str:
        """The server's first message."""
        return self.asked.text

    def finish(self, final: str) -> tuple[Principal, str]:
        """Verify the client's final message. Return the principal and the server's final message.

        Raises: Refused: DENIED.
        """
        name = self.asked.start.user
        for stored, principal in self.authorizer.scram_keys(name, self.hash_name):
            try:
                proven = self.asked.check(final, [stored], self.hash_name)
            except ScramError:
                continue
            return principal, proven.text
        raise _denied(name)


def token_of(secret: bytes) -> str:
    """Return the bearer token that clients in other languages send."""
    return hmac.new(secret, _OLD_PURPOSE, hashlib.sha256).hexdigest()


def passes_of(keyring: Keyring) -> list[SigningKey]:
    """Return the request signatures with which a holder of these secrets authenticates."""
    return [passes.member_pass(secret) for secret in keyring.all]


def _matching_credential(user: User, text: bytes) -> bytes | None:
    """Return the stored hash of the user's key or password that equals ``text``, if one does."""
    ways = [(user.salt, "sha256", ITERATIONS)] if user.keys else []
    ways += [
        (password.salt, HASHES[password.mechanism], password.iterations)
        for password in user.passwords
    ]
    for salt, hash_name, iterations in dict.fromkeys(ways):
        made = stored_of(salted(text, salt, hash_name, iterations), hash_name).stored
        if any(hmac.compare_digest(made, known) for known in user.credentials):
            return made
    return None


def _wrong_key(name: str) -> str:
    if name == CLUSTER_USER:
        return "that is not a secret of this cluster; `woodpecker cluster secret` prints one"
    return f"there is no user {name[:300]!r} with that key or password; `woodpecker user list` lists the users"


def _denied(name: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.DENIED, message=_wrong_key(name)))


def outdated() -> Refusal:
    """Return the refusal that users get while the rules are too old."""
    return Refusal(kind=ErrorCode.UNAVAILABLE, message=OUTDATED)


def unread() -> Refusal:
    """Return the refusal that everyone but members gets until the rules have been read."""
    text = "this process has not loaded the users and permissions yet; nothing was done"
    return Refusal(kind=ErrorCode.UNAVAILABLE, message=text)
