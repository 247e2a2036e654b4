"""Authenticates a client's calls, each with a fresh proof that the client knows its key."""

import logging
from urllib.parse import parse_qsl, urlencode

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.security import passes
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.keyring import Keyring
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.auth.authorizer import BEARER, ON_BEHALF, Principal, passes_of
from woodpecker.streaming.core.access.callers import caller_of, caller_text
from woodpecker.streaming.core.access.grants import MEMBER
from woodpecker.streaming.transport.grpc_access import FOR, HEADER, INNER, SESSION

_log = logging.getLogger("woodpecker.access")

Headers = tuple[tuple[str, str], ...]


class Identity:
    """The credentials of one dialer.

    Args:
        keyring: the keys of a member's process, or None in a client.
    """

    def __init__(self, runtime: Runtime, access: Access, keyring: Keyring | None) -> None:
        self._runtime = runtime
        self._keyring = keyring or Keyring(access, runtime)
        self._inner: Headers = ((INNER, "1"),) if keyring is not None else ()
        self._key = "" if keyring is not None else self._keyring.key
        self._user = [passes.user_pass(self._key)] if self._key else []
        self._passes = passes_of(self._keyring)
        self._secrets = self._keyring.all
        self._session = ""

    def headers(self, path: str, oauth_token: str = "") -> Headers:
        """Return the headers of one call."""
        if oauth_token:
            self._session = self._session or self._runtime.token()
            return (HEADER, BEARER + oauth_token), (SESSION, self._session)
        own, caller = self._own_headers(path), ON_BEHALF.get()
        return own if caller is None else (*own, (FOR, _encode_caller(caller)))

    def _own_headers(self, path: str) -> Headers:
        secrets = self._keyring.all
        if secrets != self._secrets:
            self._secrets, self._passes = secrets, passes_of(self._keyring)
        if self._key and (key := self._keyring.key) != self._key:
            self._key, self._user = key, _passes_of_user(key, self._user)
        shown = self._user or self._passes
        if not shown:
            return self._inner
        text = passes.header(shown, path, self._runtime.now_us() // 1000)
        return ((HEADER, text), *self._inner)


def _encode_caller(caller: Principal) -> str:
    who = caller.who
    return urlencode({"user": caller_text(who), "member": int(who.is_member), "host": caller.host})


def decode_caller(text: str) -> Principal:
    """Return the caller that the header ``wp-for`` names. If it names none, they are anonymous."""
    fields = dict(parse_qsl(text))
    who = MEMBER if fields.get("member") == "1" else caller_of(fields.get("user", ""))
    return Principal(who=who, host=fields.get("host", ""))


def _passes_of_user(key: str, before: list[passes.SigningKey]) -> list[passes.SigningKey]:
    try:
        return [passes.user_pass(key)]
    except InvalidRequest as error:
        _log.warning("the key cannot be reloaded, so the previous one stays in use: %s", error)
        return before
