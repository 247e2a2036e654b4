"""The settings for connecting to nodes: secret, key, token, TLS files, zone and ``wp://`` URLs.

Unless it is passed as an argument, the secret comes from the file that ``WOODPECKER_SECRET_FILE``
names or from ``WOODPECKER_SECRET``. It never comes from a URL.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import field
from pathlib import Path

from woodpecker.base.host.home import expanded
from woodpecker.base.host.local_paths import read_small
from woodpecker.base.invalid_option import using_option
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import decode_loosely, decode_secret, lines_of_text, setting_of
from woodpecker.errors import InvalidRequest

PathLike = str | os.PathLike[str]

SECRET, SECRET_FILE, ZONE = "WOODPECKER_SECRET", "WOODPECKER_SECRET_FILE", "WOODPECKER_ZONE"
KEY, KEY_FILE = "WOODPECKER_KEY", "WOODPECKER_KEY_FILE"
# WOODPECKER_TOKEN belongs to the CI system of the same name.
TOKEN, TOKEN_FILE = "WOODPECKER_OAUTH_TOKEN", "WOODPECKER_OAUTH_TOKEN_FILE"
SCHEME = "wp://"
ANY_HOST = ("0.0.0.0", "::")  # noqa: S104  compared with, not listened on
LONGEST_SECRET_BYTES = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """Validated credentials and TLS settings. The contents of the TLS files are not checked.

    Attributes:
        secret: the cluster's shared secret; empty if the nodes require none.
        secret_file: the file that ``secret`` came from, to be read again when it changes.
        key: the ``USER:KEY`` of a user of the streaming service, or "" for none.
        key_file: the file that ``key`` came from.
        token: a user's OAuth token, or "" for none.
        token_file: a file in which another program keeps such a token current.
        asks_certificates: whether a server with ``tls_ca`` accepts only clients that present a
            certificate from that CA.
    """

    secret: bytes = field(default=b"", repr=False)
    secret_file: Path | None = None
    key: str = field(default="", repr=False)
    key_file: Path | None = None
    token: str = field(default="", repr=False)
    token_file: Path | None = None
    tls_ca: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    zone: str = ""
    asks_certificates: bool = True

    @property
    def has_tls(self) -> bool:
        """Whether connections are encrypted."""
        return self.tls_ca is not None or self.tls_cert is not None


def make_access(
    environ: Mapping[str, str],
    *,
    secret: str | bytes | None = None,
    secret_file: PathLike | None = None,
    tls_ca: PathLike | None = None,
    tls_cert: PathLike | None = None,
    tls_key: PathLike | None = None,
    zone: str | None = None,
    key: str | None = None,
    key_file: PathLike | None = None,
    token: str | Callable[[], str] | None = None,
    token_file: PathLike | None = None,
) -> Access:
    """Build an ``Access`` from the arguments, falling back to the environment.

    A function as ``token`` is not part of the result, but overrides the environment's key and token.

    Raises:
        InvalidRequest: a file is missing, a secret is empty, a secret or login is given in two ways,
            or only one of ``tls_cert`` and ``tls_key`` is given.
    """
    if secret is not None and secret_file is not None:
        raise InvalidRequest("give secret= or secret_file=, not both")
    if key is not None and key_file is not None:
        raise InvalidRequest("give key= or key_file=, not both")
    if (tls_cert is None) != (tls_key is None):
        raise InvalidRequest("tls_cert and tls_key belong together: give both, or none")
    files = {"tls_ca": tls_ca, "tls_cert": tls_cert, "tls_key": tls_key}
    paths = {name: _file(name, path) for name, path in files.items() if path is not None}
    if secret is None and secret_file is None:
        secret, secret_file = _from_environment(environ, SECRET, SECRET_FILE)
    if all(source is None for source in (key, key_file, token, token_file)):
        key, key_file = _from_environment(environ, KEY, KEY_FILE)
        token, token_file = _from_environment(environ, TOKEN, TOKEN_FILE)
    _check_token(token, token_file, has_key=bool(key or key_file))
    file = None if secret_file is None else _file("secret_file", secret_file)
    key_path = None if key_file is None else _file("key_file", key_file)
    return Access(
        secret=_secret(secret) if file is None else read_secret(file),
        secret_file=file,
        key=_given_key(key) if key_path is None else read_key(key_path),
        key_file=key_path,
        token=token.strip() if isinstance(token, str) else "",
        token_file=None if token_file is None else _file("token_file", token_file),
        tls_ca=paths.get("tls_ca"),
        tls_cert=paths.get("tls_cert"),
        tls_key=paths.get("tls_key"),
        zone=setting_of(environ.get(ZONE, "")) if zone is None else zone,
    )


def _check_token(token: object, file: PathLike | None, *, has_key: bool) -> None:
    if token is not None and file is not None:
        raise InvalidRequest("give token= or token_file=, not both")
    if has_key and (token is not None or file is not None):
        raise InvalidRequest(f"give a user's key ({KEY}) or a token ({TOKEN}), not both")
    if token is not None and not (token.strip() if isinstance(token, str) else callable(token)):
        raise InvalidRequest("token= must be a token, or a function that returns one")


def _from_environment(
    environ: Mapping[str, str], name: str, file_name: str
) -> tuple[str | None, str | None]:
    """Return (value, None) or (None, file) from a pair of variables. The file takes precedence.

    Raises: InvalidRequest: one of the variables is set but empty.
    """
    for variable in (file_name, name):
        if variable in environ and not setting_of(environ[variable]):
            raise InvalidRequest(
                f"{variable} is set but empty, which would switch protection off: unset it, or "
                "give it a value"
            )
    if file_name in environ:
        return None, setting_of(environ[file_name])
    text = environ.get(name, "")
    # Quotes may be part of a secret, but never of USER:KEY or a token.
    return (text.strip() if name == SECRET else setting_of(text)) or None, None


def _secret(given: str | bytes | None) -> bytes:
    if given is None:
        return b""
    with using_option("secret", given, "give text or bytes", is_secret=True):
        return _usable(
            given.encode(errors="surrogateescape") if isinstance(given, str) else given, "secret="
        )


def _given_key(given: str | None) -> str:
    with using_option("key", given, "give USER:KEY as a str", is_secret=True):
        return _key((given or "").strip(), f"key= or {KEY}")


def read_secret(path: Path) -> bytes:
    """Read the secret from a file. Raises: InvalidRequest: it is empty or too long. OSError."""
    source = f"secret_file={path}"
    return _usable(decode_secret(read_small(path, source)), source)


def read_key(path: Path) -> str:
    """Read ``USER:KEY`` from a file, which may also have comment lines that begin with ``#``.

    Raises: InvalidRequest: it holds no key, or something else besides. OSError.
    """
    source = f"key_file={path}"
    text = decode_loosely(read_small(path, source))
    lines = [line for line in lines_of_text(text) if line[0] != "#"]
    key = _key(setting_of("\n".join(lines)), source)
    return _usable(key.encode(), source).decode()


def _key(text: str, source: str) -> str:
    """Refuse what cannot be sent in a header. The message must not repeat the key."""
    if not (text.isascii() and text.isprintable()):
        raise InvalidRequest(
            f"{source}: a key is the one line USER:KEY that `woodpecker user add` printed, but this has "
            + ("several lines" if "\n" in text else "characters that no key contains")
        )
    return text


def _usable(secret: bytes, source: str) -> bytes:
    if not secret:
        raise InvalidRequest(f"{source}: the secret is empty")
    if len(secret) > LONGEST_SECRET_BYTES:
        raise InvalidRequest(f"{source}: the secret is longer than {LONGEST_SECRET_BYTES} bytes")
    return secret


def _file(name: str, given: PathLike) -> Path:
    # The value may be what the file should contain.
    with using_option(name, given, "give a file's path as a str or a Path", is_secret=True):
        path = expanded(given)
    try:
        with path.open("rb"):
            return path
    except OSError as error:
        raise InvalidRequest(f"{name}={path}: {error.strerror}") from None


def parse_address(text: str, what: str) -> tuple[str, int]:
    """Parse ``host:port`` or ``[host]:port``. Raises: InvalidRequest."""
    host, colon, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    is_port = port.isascii() and port.isdigit() and int(port) <= 65_535
    if not colon or not host or "/" in host or not is_port:
        raise InvalidRequest(f"{what} {text!r}: use HOST:PORT, for instance 127.0.0.1:7300")
    return host, int(port)


def nodes_of(url: str) -> list[str]:
    """Return the ``host:port`` of each node in a ``wp://host:port,host:port`` URL.

    Raises: InvalidRequest.
    """
    # Some versions of ``urlsplit`` reject a list of IPv6 addresses, so split by hand.
    location, _, options = url.removeprefix(SCHEME).partition("?")
    netloc, _, path = location.partition("/")
    if "@" in location:
        raise InvalidRequest(
            f"{SCHEME}: a URL holds no secret: use secret_file= or {SECRET}, not a text before '@'"
        )
    if options or path.strip("/") or "#" in location:
        raise InvalidRequest(
            f"{SCHEME}{netloc}: only nodes can be named here, {SCHEME}host:port,host:port; give "
            "options by keyword or by WOODPECKER_*"
        )
    addresses = [address for address in netloc.split(",") if address]
    for address in addresses or [""]:
        host, _, port = address.rpartition(":")
        if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65_536:
            raise InvalidRequest(
                f"{SCHEME}{netloc}: {address!r} is not a node address: use {SCHEME}host:port,host:port"
            )
    return addresses
