"""The files through which the processes of one user find each other on a machine.

A rendezvous is a Unix socket and two locked files beside it, in a folder that only this user can enter.
The folder is in /tmp whatever TMPDIR says, so that all processes agree on it, and so that the
socket's path stays far below the system's limit of about 100 bytes.
"""

import errno
import os
import socket
import stat
import struct
import sys
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from woodpecker.base.host.locks import try_lock
from woodpecker.base.runtime.forks import refuse_after_fork, withhold_from_children

if sys.platform != "win32":
    import fcntl

ROOT = Path("/tmp")  # noqa: S108  the folder in it is checked
BACKLOG = 1024
NOTE_BYTES = 256
_CREDENTIALS = struct.Struct("iII")  # process, user and group


def is_supported() -> bool:
    """Return whether this system has Unix sockets and shared locks."""
    return sys.platform != "win32" and hasattr(socket, "AF_UNIX")


def socket_for(identity: str) -> Path:
    """Return where this user's processes meet if they share ``identity``."""
    return ROOT / _folder_name(os.geteuid()) / sha256(os.fsencode(identity)).hexdigest()[:32]


class Rendezvous:
    """One party's view of a rendezvous. At most one party is its host. The methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._host_file = path.with_suffix(".host")
        self._parties_file = path.with_suffix(".parties")
        self._folder: int | None = None
        self._presence: int | None = None
        self._lock: int | None = None
        refuse_after_fork(self)

    def enter(self) -> None:
        """Become a party."""
        with suppress(FileExistsError):
            self.path.parent.mkdir(0o700)
        _check_folder(self.path.parent, os.geteuid())
        self._folder = os.open(self.path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        # systemd's cleaner of /tmp skips a folder that is locked.
        with suppress(BlockingIOError):
            fcntl.flock(self._folder, fcntl.LOCK_SH | fcntl.LOCK_NB)
        while True:
            self._presence = _open(self._parties_file)
            is_alone = try_lock(self._presence)
            if is_alone and _is_at(self._presence, self._parties_file):
                # The note is from an earlier run, whose processes were all killed.
                with suppress(FileNotFoundError):
                    os.truncate(self._host_file, 0)
            # Another party holds the exclusive lock only for a few system calls.
            fcntl.flock(self._presence, fcntl.LOCK_SH)
            if _is_at(self._presence, self._parties_file):
                return
            stale, self._presence = self._presence, None
            os.close(stale)

    def try_to_host(self) -> bool:
        """Take the host's lock, or return False if another party has it."""
        self._lock = _open(self._host_file)
        if not (try_lock(self._lock) and _is_at(self._lock, self._host_file)):
            self._unlock()
        return self._lock is not None

    def write_note(self, note: bytes) -> None:
        """As the host, leave a note for the other parties and the next host."""
        assert self._lock is not None
        os.pwrite(self._lock, note.ljust(NOTE_BYTES), 0)

    def read_note(self) -> bytes:
        """Return the note of the present or last host, or b"". This never raises."""
        try:
            return self._host_file.read_bytes()
        except OSError:
            return b""

    def listen(self) -> socket.socket:
        """As the host, return a listening socket. It replaces that of a host that has died."""
        self.path.unlink(missing_ok=True)
        sock = _new_socket()
        try:
            sock.bind(os.fspath(self.path))
            sock.listen(BACKLOG)
        except OSError:
            sock.close()
            raise
        return sock

    def stop_hosting(self) -> None:
        """Release the host's lock, if this party has it. This never raises."""
        if self._lock is not None:
            with suppress(OSError):
                self.path.unlink()
            self._unlock()

    def leave(self) -> None:
        """Release everything. The last party removes the files. This never raises."""
        self.stop_hosting()
        with suppress(OSError):
            own = self._presence
            if own is not None and try_lock(own) and _is_at(own, self._parties_file):
                for path in (self.path, self._host_file, self._parties_file):
                    path.unlink(missing_ok=True)
        self.on_fork()

    def on_fork(self) -> None:
        """Close the files, because a child that outlives its parent must not keep them locked."""
        self._unlock()
        others, self._presence, self._folder = (self._presence, self._folder), None, None
        for fd in others:
            if fd is not None:
                os.close(fd)

    def _unlock(self) -> None:
        fd, self._lock = self._lock, None
        if fd is not None:
            os.close(fd)


def connect(path: Path) -> socket.socket:
    """Connect to a host without waiting. Root may reach the hosts of all users.

    Raises: PermissionError: the folder or the listener is another user's. OSError: there is no host.
    """
    owner = os.geteuid()
    if owner == 0 and path.parent.name == _folder_name(found := path.parent.lstat().st_uid):
        owner = found
    _check_folder(path.parent, owner)
    sock = _new_socket()
    try:
        sock.connect(os.fspath(path))
        if _user_of(sock) not in (owner, None):
            raise PermissionError(errno.EACCES, "another user listens there", os.fspath(path))
    except OSError:
        sock.close()
        raise
    return sock


def may_visit(sock: socket.socket) -> bool:
    """Return whether the peer of an accepted connection is this user or root."""
    return _user_of(sock) in (os.geteuid(), 0, None)


def _user_of(sock: socket.socket) -> int | None:
    """Return the peer's user. Only Linux is asked: elsewhere the folder alone keeps others out."""
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    found = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(found)[1])


def _folder_name(user: int) -> str:
    return f"woodpecker-{user}"


def _check_folder(folder: Path, owner: int) -> None:
    found = folder.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != owner or found.st_mode & 0o077:
        text = f"it is not a folder that only user {owner} can enter"
        raise PermissionError(errno.EACCES, text, os.fspath(folder))


def _new_socket() -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock.settimeout(0)
    withhold_from_children(sock)
    return sock


def _open(path: Path) -> int:
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)


def _is_at(fd: int, path: Path) -> bool:
    """Return False if the last party removed the file after it was opened."""
    try:
        return os.path.samestat(os.fstat(fd), path.lstat())
    except FileNotFoundError:
        return False
