"""The cloud SDK's client for one bucket, with renewal of its credentials."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar

from woodpecker.errors import InvalidRequest
from woodpecker.runtime.forks import keep_after_fork
from woodpecker.runtime.runtime import Runtime
from woodpecker.storage import cloud_config, cloud_errors
from woodpecker.storage.url import StoreSettings

RENEW_PAUSE_MS = 1_000.0  # files that were read a moment ago are not read again

T = TypeVar("T")


class CloudSession:
    """Sends requests through the SDK's store, and recreates the store after certain refusals.

    The SDK reads keys, role tokens and root certificates only when its store is created. If
    credentials or certificates are refused, or the service demands checksums, the store is created
    again. A refused request had no effect, so it is safe to send it once more. Use it on one event
    loop.

    Attributes:
        is_let_in: whether a request has succeeded. After that, a refusal of the credentials may be
            temporary.
    """

    def __init__(
        self,
        settings: StoreSettings,
        runtime: Runtime,
        env: Mapping[str, str],
        *,
        retries: int,
        creates: bool = False,
    ) -> None:
        self._settings = settings
        self._runtime = runtime
        self._env = env
        self._retries = retries
        self._creates = creates
        self._has_checksums = False
        self.is_let_in = False
        self._open()

    @property
    def store(self) -> cloud_config.SdkStore:
        """For requests that ``send`` cannot make."""
        return self._store

    @property
    def login(self) -> cloud_errors.Login:
        """What is needed to explain a failure of the credentials."""
        return cloud_errors.Login(is_let_in=self.is_let_in, has_keys=self._has_keys)

    async def send(self, request: Callable[[cloud_config.SdkStore], Awaitable[T]]) -> T:
        """Make one request, and once more after a refusal that new credentials may end."""
        used = self._store
        try:
            result = await request(used)
        except cloud_errors.SDK_ERRORS as error:
            if not self.renew(used, error):
                raise
            result = await request(self._store)
        self.is_let_in = True
        return result

    def renew(self, used: cloud_config.SdkStore, error: BaseException) -> bool:
        """After ``error``: whether there is now another store than ``used`` to try."""
        if cloud_errors.wants_checksum(error) and not self._has_checksums:
            self._has_checksums = True
            self._open()
            return True
        if not cloud_errors.may_need_renewal(error):
            return False
        if self._store is used and self._runtime.monotonic_ms() - self._opened_ms > RENEW_PAUSE_MS:
            try:
                self._open()
            except InvalidRequest:  # a file is just being written, say
                return False
        return self._store is not used

    def _open(self) -> None:
        store = cloud_config.open_store(
            self._settings,
            self._env,
            retries=self._retries,
            checksum=self._has_checksums,
            creates=self._creates,
        )
        self._has_keys = cloud_config.has_keys(self._settings, self._env)
        self._store = keep_after_fork(store)
        self._opened_ms = self._runtime.monotonic_ms()
