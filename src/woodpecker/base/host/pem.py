"""Reads certificates and private keys from PEM files, however an editor or a shell saved them."""

import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from woodpecker.base.host.local_paths import read_small
from woodpecker.base.text import decode_loosely
from woodpecker.errors import InvalidRequest

CERTIFICATE, PRIVATE_KEY = "CERTIFICATE", "PRIVATE KEY"
_BEGIN = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----")
# A value that was copied out of JSON or a variable has its line ends written as \n.
_SPACE = re.compile(r"\\[rn]|\s")
_BASE64 = re.compile(r"[A-Za-z0-9+/]+=*")
_DER = (b"\x30\x80", b"\x30\x81", b"\x30\x82", b"\x30\x83")
_COLUMNS = 64
_LARGEST_MIB = 16  # The bundle of all public authorities has a quarter of one.


def read_pem(path: str | Path, setting: str, kind: str) -> bytes:
    """Return the file's blocks as plain PEM, without the text around them.

    Args:
        setting: the name under which the user gave the file, for error messages.
        kind: ``CERTIFICATE`` or ``PRIVATE_KEY``. The file must hold at least one such block.

    Raises: InvalidRequest, which names the setting, the file and the cause.
    """
    return _plain(_read(path, setting), f"{setting}={path}", kind)


@contextmanager
def openssl_file(path: Path, setting: str, kind: str) -> Iterator[str | Path]:
    """Yield a file that OpenSSL can read: the file itself, or else a temporary plain copy.

    Arguments and errors are those of ``read_pem``.
    """
    data = _read(path, setting)
    pem = _plain(data, f"{setting}={path}", kind)
    wanted = pem.splitlines()
    known = set(wanted)
    if [line for line in map(bytes.rstrip, data.split(b"\n")) if line in known] == wanted:
        yield path
    elif hasattr(os, "memfd_create"):
        # A private key should not touch the disk, and a container may have nowhere to write.
        with os.fdopen(os.memfd_create("pem"), "wb", buffering=0) as memory:
            memory.write(pem)
            yield f"/proc/self/fd/{memory.fileno()}"
    else:
        # Windows lets OpenSSL open the copy only once it is closed here.
        with tempfile.TemporaryDirectory() as private:
            copy = Path(private, "plain.pem")
            copy.write_bytes(pem)
            yield copy


def _read(path: str | Path, setting: str) -> bytes:
    try:
        return read_small(Path(path), f"{setting}={path}", _LARGEST_MIB)
    except OSError as error:
        raise InvalidRequest(f"{setting}={path} cannot be read: {error.strerror}") from error


def _plain(data: bytes, where: str, kind: str) -> bytes:
    blocks = list(_blocks(decode_loosely(data), where, kind))
    if not any(label.endswith(kind) for label, _ in blocks):
        why = "it has no line -----BEGIN ...-----"
        if blocks:
            why = f"it holds only {' and '.join(sorted({label for label, _ in blocks}))}"
        elif data.startswith(_DER):
            why = "it is DER or PKCS #12, not PEM; convert it with openssl"
        raise InvalidRequest(f"{where}: no usable {kind.lower()}: {why}")
    lines = []
    for label, body in blocks:
        rows = (body[at : at + _COLUMNS] for at in range(0, len(body), _COLUMNS))
        lines += [f"-----BEGIN {label}-----", *rows, f"-----END {label}-----"]
    return "\n".join([*lines, ""]).encode()


def _blocks(text: str, where: str, kind: str) -> Iterator[tuple[str, str]]:
    """Yield the label and the base64 text of each block."""
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    for begin in _BEGIN.finditer(text):
        label = begin[1]
        if text.startswith("#", text.rfind("\n", 0, begin.start()) + 1):
            continue  # The block is commented out.
        end = text.find(f"-----END {label}-----", begin.end())
        body = _SPACE.sub("", text[begin.end() : max(end, 0)])
        if label.startswith("ENCRYPTED") or body.startswith("Proc-Type:"):
            if kind == PRIVATE_KEY:
                raise InvalidRequest(
                    f"{where}: the private key is encrypted, and Woodpecker takes no passphrase; "
                    "decrypt it with `openssl pkey -in KEY -out PLAIN`"
                )
        elif _BASE64.fullmatch(body):
            yield label, body
        else:
            line = text.count("\n", 0, begin.start()) + 1
            why = "is cut off" if end < 0 else "is not base64"
            raise InvalidRequest(f"{where}: the {label.lower()} that begins on line {line} {why}")
