"""Stores the access rules: users, grants, ACLs, quotas and the secrets that the cluster generates."""

import asyncio
import logging
from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.security.passes import KEY_BYTES, SALT_BYTES, key_text
from woodpecker.errors import InvalidRequest, NotFound, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.codec.records import ACCESS, NODES
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Grant, Rules
from woodpecker.streaming.core.backup.notes import (
    AccessNote,
    Logins,
    logins_of,
    safe_rules,
    takes_away,
    within,
)
from woodpecker.streaming.core.features import OWNERS
from woodpecker.streaming.metadata.features import read_level
from woodpecker.streaming.metadata.notes import ServiceNotes
from woodpecker.streaming.metadata.store import Seen, StreamRecords

FOLLOW_MS = 2_000.0  # a change counts everywhere within this, and the time of a read
KNOWN_MS = 3_000.0  # by then a change counts everywhere, unless a member cannot read the store
CHECK_S = 0.5  # the longest that changed rules wait for a check of the stamps
START_S = 10.0  # the longest that a start waits for a bucket that it can do without
RELOAD_S = 30.0  # the longest that a poll may hang
TRUSTED_MS = 600_000.0  # rules that cannot be read again admit users for so long [C1015]
RENEW_MS = 15_000.0  # both secrets count for so long

_log = logging.getLogger("woodpecker.access")


class AccessRecords:
    """Reads and changes the access rules in the metadata store, and polls them for a member.

    Any number of tasks may use it at once.
    """

    def __init__(
        self, records: StreamRecords, runtime: Runtime, notes: ServiceNotes | None = None
    ) -> None:
        self._notes = notes
        self._records = records
        self._runtime = runtime
        self._scope = Scope(runtime)
        self._followed_ms = 0.0  # when the rules were last read by ``start`` or ``_follow``
        self._on_rules: Callable[[Rules], None] | None = None
        self._applied: Logins | None = None  # what the rules say that this member goes by
        # With a thousand users, decoding and comparing the rules at each poll would pause the member.
        self._seen: Seen[Rules] | None = None
        # Without it, a slow poll could bring back the rules from before this member's own change.
        self._applying = asyncio.Lock()
        self._level = 0

    async def load(self) -> Rules:
        """As they are. Raises: Unavailable, Corrupt, InvalidRequest."""
        return (await self._records.load(ACCESS)).record or Rules()

    async def change(self, decide: Callable[[Rules], Rules]) -> Rules:
        """Store the rules that ``decide`` returns. On a member they take effect at once.

        Raises: what ``decide`` or ``StreamRecords.change`` raises. Unavailable: the bucket has not
            noted a first demand for logins [C1011]. OutcomeUnknown: it has not noted a loss of
            access [C1012].
        """
        before, after = await self._store(decide)
        if (notes := self._notes) is None:
            return after
        notes.remember(after)

        async def note() -> None:
            try:
                await notes.stamps.stamp()
                if is_removal or logins_of(after) is Logins.DEMANDED:
                    await notes.note_access()
            except StaleMetadata as error:
                _log.warning("the change is stored, but %s", error)
                await notes.amend_access(before, after)
            except BaseException:
                notes.stamps.owe()
                raise

        if not (is_removal := takes_away(before, after)):
            await notes.if_possible(note())
            return after
        try:
            await notes.require(note())
        except Unavailable as error:
            raise OutcomeUnknown(
                f"the change is in effect, but {error}, so a loss of the metadata could undo it. A "
                "running member notes it when the bucket answers, and so does `woodpecker cluster upgrade`"
            ) from error
        return after

    async def withdraw(self, noted: AccessNote) -> bool:
        """Take from old rules what has been taken away since [C1013], and return if there was any."""
        secret = self._new_secret()
        before = kept = Rules()

        def decide(found: Rules | None) -> Rules:
            nonlocal before, kept
            if found is not None and found.secrets == (secret,):
                return found
            kept = within(before := found or Rules(), noted)
            return kept if kept.secrets else users.with_secret(kept, secret)

        after = (await self._records.change(ACCESS, decide)).record
        if self._notes is not None and after != kept:
            await self._notes.amend_access(kept, after)
        return after != before

    async def make_safe(self) -> Rules:
        """Store the demand for logins [C601] and the secret that the rules lack, if any.

        Raises: as ``change``.
        """
        known, is_old = await self._notes.logins() if self._notes else (Logins.UNKNOWN, False)
        if self._notes and known is Logins.UNKNOWN and is_old:
            await self._notes.forget_open()
        return await self._store_safe(known, is_old=is_old)

    async def _store_safe(self, known: Logins, *, is_old: bool) -> Rules:
        secret = self._new_secret()

        def decide(before: Rules | None) -> Rules:
            rules = safe_rules(before or Rules(), known, is_old=is_old)
            return rules if rules.secrets else users.with_secret(rules, secret)

        return (await self._records.change(ACCESS, decide)).record

    async def reopen(self) -> None:
        """Admit clients without a login again, after a repair that could not know of them.

        Raises: InvalidRequest: logins are known to be demanded. StaleMetadata, and as ``change``.
        """
        if self._notes is None:
            raise InvalidRequest("opening the service needs the credentials of its bucket")
        await self._notes.stamps.check()
        await self.make_safe()
        await self.change(users.reopened)
        await self._notes.update()
        await self.wait_until_known()

    async def _store(self, decide: Callable[[Rules], Rules]) -> tuple[Rules, Rules]:
        """Return the rules before and after the change."""
        before = after = Rules()
        replaced: Rules | None = None
        # The level is never lowered, so a member reads it only until it has seen that of owners.
        if self._level < OWNERS:
            self._level = await read_level(self._records)
        level, now_us = self._level, self._runtime.now_us()

        def decided(found: Rules | None) -> Rules:
            nonlocal before, after
            before = found or Rules()
            after = users.at_level(before, decide(before), level, now_us)
            return after

        async def prepare(_version: str | None) -> None:
            # After a lost reply, the last decision sees the change itself.
            nonlocal replaced
            replaced = before
            if logins_of(after) is Logins.DEMANDED and logins_of(before) is not Logins.DEMANDED:
                await self._announce_demand()

        async with self._applying:
            stored = await self._records.change(ACCESS, decided, before_write=prepare)
            self._seen = Seen(record=stored.record, version=stored.version)
            if not self._is_laxer(stored.record):
                self._apply(stored.record)
        return replaced or stored.record, stored.record

    async def _announce_demand(self) -> None:
        if (notes := self._notes) is not None:
            try:
                await notes.require(notes.announce_demand())
            except Unavailable as error:
                raise Unavailable(
                    f"nothing was changed: the service would begin to demand logins, but {error}, so "
                    "a repair could open it again. Repeat this when the bucket takes writes"
                ) from error

    async def set_password(self, name: str, text: str) -> Rules:
        """Create the user if needed, and give them this password. Raises: as ``change``."""
        salt = self._random(SALT_BYTES)
        return await self.change(lambda before: users.with_plain_password(before, name, text, salt))

    async def add_key(
        self, name: str, *, certificate: str = "", grants: Sequence[Grant] = (), with_key: bool
    ) -> str:
        """Create the user if needed, and add a new key, which only the caller learns.

        It returns only when all members know the change, because programs may log in at once.

        Returns: ``USER:KEY``, or "" without ``with_key``.
        Raises: InvalidRequest, and as ``change``.
        """
        text = "" if not with_key else key_text(self._random(KEY_BYTES))
        now_us = self._runtime.now_us()

        def decide(before: Rules) -> Rules:
            nonlocal text
            user = before.users.get(name)
            if text and user is not None and user.salt:
                text = key_text(user.salt + self._random(KEY_BYTES - len(user.salt)))
            after = users.with_user(before, name, certificate=certificate, grants=grants)
            return users.with_key(after, name, text, now_us) if text else after

        await self.change(decide)
        await self.wait_until_known()
        return f"{name}:{text}" if text else ""

    async def wait_until_known(self) -> None:
        """Wait until every running member that can reach the store has read the rules again."""
        # The change is already stored, so an error here must not cost the caller a new key.
        with suppress(WoodpeckerError):
            running = sum(node.record.is_up for node in (await self._records.all(NODES)).values())
            # A member already knows the changes that it made itself.
            if running <= (0 if self._on_rules is None else 1):
                return
        await self._runtime.sleep_ms(KNOWN_MS)

    async def renew_secret(self) -> None:
        """Give the cluster a new secret of its own. The one before counts until all members have followed.

        Raises: as ``change``. Cancellation: both may count; the next time ends that.
        """
        secret = self._new_secret()

        def decide(before: Rules) -> Rules:
            if secret in before.secrets:
                return before
            return users.with_secret(users.with_newest_secret(before), secret)

        await self.change(decide)
        await self._runtime.sleep_ms(RENEW_MS)
        await self.change(users.with_newest_secret)

    # --- for members ---

    async def start(
        self,
        on_rules: Callable[[Rules], None],
        on_outdated: Callable[[], None] = lambda: None,
        *,
        needs_bucket: bool = True,
    ) -> None:
        """Tell ``on_rules`` now, and whenever they have changed, until ``stop``.

        ``on_outdated`` is called while they could not be read for ``TRUSTED_MS``.

        Makes the cluster's first secret, so that its processes know one another. Raises: as ``change``.
        """
        # A member repeats its whole start if a later step cannot reach the store.
        await self.stop()
        self._seen = await self._records.load(ACCESS)
        rules = self._seen.record or Rules()
        if rules.is_open or not rules.secrets:
            rules = await (self.make_safe() if needs_bucket else self._safe_despite_outage())
        self._on_rules = on_rules
        self._apply(rules)
        self._followed_ms = self._runtime.monotonic_ms()
        self._scope.loop(partial(self._follow, on_outdated), "follow who may do what")

    async def _safe_despite_outage(self) -> Rules:
        """Like ``make_safe``, but without the bucket, demand logins until a poll has read it."""
        with suppress(Unavailable, TimeoutError):
            async with asyncio.timeout(START_S):
                return await self.make_safe()
        rules = await self._store_safe(Logins.UNKNOWN, is_old=False)
        _log.warning("clients without a login are refused until the bucket answers")
        return safe_rules(rules, Logins.UNKNOWN, is_old=True)

    async def stop(self) -> None:
        """Follow no longer."""
        await self._scope.clear()

    def _apply(self, rules: Rules) -> None:
        if self._on_rules is not None:
            self._applied = logins_of(rules)
            self._on_rules(rules)
            if self._notes is not None:
                self._notes.remember(rules)

    def _is_laxer(self, rules: Rules) -> bool:
        """Whether these rules lack the demand for logins that this member goes by."""
        was_closed = self._applied in (Logins.DEMANDED, Logins.UNKNOWN)
        return was_closed and logins_of(rules) not in (Logins.DEMANDED, self._applied)

    async def _reload(self) -> None:
        before = self._seen
        self._seen = await self._records.load(ACCESS, before)
        if (rules := self._seen.record) is None:
            raise NotFound("the metadata has lost them; run `woodpecker repair`")
        if self._seen is not before and self._notes and self._applied is Logins.DEMANDED:
            # If a restore has brought back a removed user, the service stops before it admits them.
            with suppress(WoodpeckerError, TimeoutError):
                async with asyncio.timeout(CHECK_S):
                    await self._notes.stamps.check()
        self._apply(await self.make_safe() if self._is_laxer(rules) else rules)

    async def _follow(self, on_outdated: Callable[[], None]) -> None:
        trouble = ""
        while True:
            # This comes first, so that it also runs if a bug keeps restarting the loop.
            if self._runtime.monotonic_ms() - self._followed_ms >= TRUSTED_MS:
                on_outdated()
            await self._runtime.sleep_ms(FOLLOW_MS)
            try:
                async with asyncio.timeout(RELOAD_S), self._applying:
                    await self._reload()
                trouble, self._followed_ms = "", self._runtime.monotonic_ms()
            except (WoodpeckerError, TimeoutError) as error:
                if (reason := str(error) or "the store does not answer") != trouble:
                    trouble = reason
                    _log.warning(
                        "users and permissions cannot be reloaded, so the previous ones stay in "
                        "effect for up to ten minutes: %s",
                        reason,
                    )

    def _new_secret(self) -> str:
        return urlsafe_b64encode(self._random(32)).decode()

    def _random(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            data += bytes.fromhex(self._runtime.token())
        return data[:count]
