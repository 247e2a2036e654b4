"""The current cluster secrets and user key, which are reloaded when their files change."""

import logging
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.base.security.credentials import Access, read_key, read_secret
from woodpecker.errors import InvalidRequest

LOOK_MS = 1_000
OLD = ".old"

_log = logging.getLogger("woodpecker.access")


class Keyring:
    """Holds the secrets and the user key that are valid now. Use it on one event loop.

    If a file with the suffix ``.old`` lies next to the secret file, its secret is valid too. This
    allows the secret to be rotated one machine at a time, without downtime.
    """

    def __init__(self, access: Access | None = None, runtime: Runtime | None = None) -> None:
        access, runtime = access or Access(), runtime or SystemRuntime()
        self._kept: tuple[bytes, ...] = ()
        file = access.secret_file
        files = [] if file is None else [file, file.with_name(file.name + OLD)]
        secrets: tuple[bytes, ...] = (access.secret,) if access.secret else ()
        self._secrets = _Read(secrets, files, _secrets_in, runtime)
        files = [] if access.key_file is None else [access.key_file]
        self._key = _Read(access.key, files, lambda paths: read_key(paths[0]), runtime)

    @property
    def given(self) -> tuple[bytes, ...]:
        """The configured secrets, newest first."""
        return self._secrets.now()

    @property
    def all(self) -> tuple[bytes, ...]:
        """All valid secrets."""
        return (*self.given, *self._kept)

    @property
    def stored(self) -> tuple[bytes, ...]:
        """The secrets that the cluster has generated, newest first."""
        return self._kept

    @property
    def for_nodes(self) -> tuple[bytes, ...]:
        """The secrets of connections to LogStore nodes: the configured ones, or else the store's."""
        return self.given or self._kept

    @property
    def key(self) -> str:
        """The user's ``USER:KEY``, or "" if there is none."""
        return self._key.now()

    def keep(self, secrets: Iterable[str]) -> None:
        """Set the secrets that the cluster generated itself and keeps in its store."""
        self._kept = tuple(secret.encode() for secret in secrets)


class _Read[T]:
    """A value read from files, which are checked for changes at most once per ``LOOK_MS``."""

    def __init__(
        self,
        value: T,
        files: Sequence[Path],
        read: Callable[[Sequence[Path]], T],
        runtime: Runtime,
    ) -> None:
        self._value = value
        self._files = files
        self._read = read
        self._runtime = runtime
        self._looked_ms = -float(LOOK_MS)
        self._seen: object = None

    def now(self) -> T:
        """Return the last value that was read successfully, reloading it if the files changed."""
        now_ms = self._runtime.monotonic_ms() if self._files else 0
        if self._files and now_ms - self._looked_ms >= LOOK_MS:
            self._looked_ms = now_ms
            seen = tuple(_state_of(path) for path in self._files)
            if seen != self._seen:
                self._look()
                self._seen = seen
        return self._value

    def _look(self) -> None:
        try:
            self._value = self._read(self._files)
        except (InvalidRequest, OSError) as error:
            _log.warning(
                "%s cannot be reloaded, so its previous contents stay in use: %s",
                self._files[0],
                error,
            )
        else:
            if self._seen is not None:
                _log.info("%s was read again", self._files[0])


def _secrets_in(files: Sequence[Path]) -> tuple[bytes, ...]:
    found = [read_secret(files[0])]
    found += [read_secret(path) for path in files[1:] if path.exists()]
    return tuple(dict.fromkeys(found))


def _state_of(path: Path) -> tuple[int, ...] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size
