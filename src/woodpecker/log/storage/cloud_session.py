"""The cloud SDK's client for one bucket, with renewal of its credentials."""

from collections.abc import Awaitable, Callable, Mapping

from woodpecker.base.runtime.forks import keep_after_fork
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage import cloud_config, cloud_errors
from woodpecker.log.storage.checksums import Checksum
from woodpecker.log.storage.url import StoreSettings

RENEW_PAUSE_MS = 1_000.0  # files that were read a moment ago are not read again


class CloudSession:
    """Sends requests through the SDK's store, and recreates the store after certain refusals.

    The SDK reads keys, role tokens and root certificates only when its store is created. If
    credentials or certificates are refused, or the service demands checksums, the store is created
    again. A refused request had no effect, so it is safe to send it once more. Use it on one event
    loop.

    Attributes:
        is_let_in: whether a request has succeeded. After that, a refusal of the credentials may be
            temporary.
        has_checksums: whether writes carry a checksum.
    """

    def __init__(
        self,
        settings: StoreSettings,
        runtime: Runtime,
        env: Mapping[str, str],
        *,
        retries: int,
        creates: bool = False,
        has_checksums: bool = False,
        crc: Checksum | None = None,
    ) -> None:
        self._settings = settings
        self._runtime = runtime
        self._env = env
        self._retries = retries
        self._creates = creates
        self._crc = crc
        self.is_let_in = False
        self._open(has_checksums=has_checksums or crc is not None)

    @property
    def store(self) -> cloud_config.SdkStore:
        """For requests that ``send`` cannot make."""
        return self._store

    @property
    def login(self) -> cloud_errors.Login:
        """What is needed to explain a failure of the credentials."""
        return cloud_errors.Login(is_let_in=self.is_let_in, has_keys=self._has_keys)

    async def send[T](self, request: Callable[[cloud_config.SdkStore], Awaitable[T]]) -> T:
        """Make one request. Repeat it once for new credentials, and once to add a checksum."""
        repeated: tuple[bool, ...] = ()
        while True:
            used = self._store
            try:
                result = await request(used)
            except cloud_errors.SDK_ERRORS as error:
                is_for_checksum = cloud_errors.wants_checksum(error)
                if is_for_checksum in repeated or not self.renew(used, error):
                    raise
                repeated += (is_for_checksum,)
            else:
                self.is_let_in = True
                return result

    def renew(self, used: cloud_config.SdkStore, error: BaseException) -> bool:
        """After ``error``: whether there is now another store than ``used`` to try."""
        wants_checksum = cloud_errors.wants_checksum(error)
        if wants_checksum:
            is_due = not self.has_checksums
        elif cloud_errors.may_need_renewal(error):
            age_ms = self._runtime.monotonic_ms() - self._opened_ms
            is_due = self._store is used and age_ms > RENEW_PAUSE_MS
        else:
            return False
        if is_due:
            try:
                self._open(has_checksums=self.has_checksums or wants_checksum)
            except InvalidRequest:  # a file is just being written, say
                return False
        # Of several requests that are refused together, only the first creates the new store.
        return self._store is not used

    def _open(self, *, has_checksums: bool) -> None:
        store = cloud_config.open_store(
            self._settings,
            self._env,
            retries=self._retries,
            checksum=has_checksums,
            creates=self._creates,
            crc=self._crc,
        )
        self._has_keys = cloud_config.has_keys(self._settings, self._env)
        self._store = keep_after_fork(store)
        self.has_checksums = has_checksums
        self._opened_ms = self._runtime.monotonic_ms()
