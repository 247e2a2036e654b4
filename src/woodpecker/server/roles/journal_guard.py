"""Closes the port of a journal that was given no secret, with the secret that is in the store.

Whoever can read the store finds that secret by themselves (``app/cluster.py``), so members and
programs need no setting, and only strangers are kept out.
"""

import logging

from woodpecker.app.dialing import access_of
from woodpecker.app.store.marker import store_id_in
from woodpecker.errors import WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.rpc.tcp_server import TcpServer
from woodpecker.streaming.codec.records import ACCESS
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.journals import demands_secret
from woodpecker.streaming.core.backup.notes import Logins, logins_of
from woodpecker.streaming.metadata.access import FOLLOW_MS
from woodpecker.streaming.metadata.store import Seen, StreamRecords

_log = logging.getLogger("woodpecker.logstore")


class JournalGuard:
    """Follows the service's access rules. Call ``look`` before the server listens, then ``run``.

    Args:
        is_exposed, allows_anonymous: as for ``demands_secret``.
        needs_logins: the journal's member refuses anonymous clients, whatever the rules say.
    """

    def __init__(
        self,
        store: Client,
        server: TcpServer,
        *,
        is_exposed: bool,
        allows_anonymous: bool,
        needs_logins: bool,
    ) -> None:
        env = store.environment
        self._records = StreamRecords(env.catalog.store, env.runtime)
        self._access = access_of(store)
        self._server = server
        self._is_exposed = is_exposed
        self._allows_anonymous = allows_anonymous
        self._needs_logins = needs_logins
        self._seen: Seen[Rules] | None = None

    async def run(self) -> None:
        """Follow the rules until cancelled. While they cannot be read, the last ones apply."""
        trouble = ""
        while True:
            await self._server.runtime.sleep_ms(FOLLOW_MS)
            try:
                await self.look()
                trouble = ""
            except WoodpeckerError as error:
                if not trouble:
                    _log.warning("the journal cannot reload the cluster's secret: %s", error)
                trouble = str(error)

    async def look(self) -> None:
        """Read the rules, and apply them to new and open connections. Raises: WoodpeckerError."""
        self._seen = await self._records.load(ACCESS, self._seen)
        rules = self._seen.record or Rules()
        # A service never opens again, so rules that say otherwise come from lost or old metadata.
        self._needs_logins |= logins_of(rules) is Logins.DEMANDED
        needs_logins = self._needs_logins or not rules.is_open
        if not demands_secret(
            is_exposed=self._is_exposed,
            needs_logins=needs_logins,
            allows_anonymous=self._allows_anonymous,
        ):
            self._server.demand(())
            return
        if not rules.secrets:
            if not self._server.keyring.for_nodes:
                # Nobody knows this one, so the port is closed even if none can be stored.
                self._server.demand([self._server.runtime.token()])
            # Metadata that is lost must stay empty until its repair.
            if not await store_id_in(self._records.store):
                return
            rules = await self._access.make_safe()
        self._server.demand(rules.secrets)
