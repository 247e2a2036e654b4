"""Disables handles after ``fork``, because sockets, locks and tokens would be used twice.

A registered handle is notified once in a forked child. Unlike checking the pid, this costs nothing
per call.

Some libraries run process-wide threads, which a child does not inherit. If the parent has used such
a library, every call to it in the child would hang, even from the child's own client. So the child
loads a new copy of the library.

gRPC has its own support of forks, which restarts its threads in the child. Those crash the child if
the parent had a channel open, even a child that never calls Woodpecker, so no error can take the
crash's place. Woodpecker therefore turns that support off. If the program may rely on it, Woodpecker
leaves the program's gRPC alone, and uses a copy from the start.

The grpcio of conda-forge and of Linux distributions keeps its threads in a shared libgrpc, which a
copy would start a second time. It is never copied, and its support of forks is off by default.
"""

import atexit
import ctypes
import logging
import os
import socket
import sys
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from importlib import import_module
from types import ModuleType
from typing import Literal, Protocol

from woodpecker.base.runtime.greenlets import check_grpc_can_run
from woodpecker.base.runtime.reloading import reload_library
from woodpecker.errors import InvalidRequest

Library = Literal["obstore", "grpc"]

FORK_SUPPORT = "GRPC_ENABLE_FORK_SUPPORT"
# The wheels on PyPI hide this function, so it can be found only in a shared libgrpc.
_GRPC_START = "grpc_init"
_OFF = ("", "0", "f", "false", "n", "no")


class Handle(Protocol):
    """Something a child process must not use."""

    def on_fork(self) -> None:
        """Forget the parent's work. A handle that users hold refuses every later call with Closed."""


_USERS: dict[Library, tuple[str, ...]] = {
    "obstore": ("woodpecker.log.storage.cloud",),
    "grpc": ("woodpecker.log.metadata.etcd", "woodpecker.streaming.transport.grpc_"),
}
_used: set[Library] = set()
_inherited: set[Library] = set()  # their threads are in the process that forked this one
_own: set[Library] = set()  # loaded by Woodpecker
_found: set[Library] = set()  # loaded already when Woodpecker asked for it
_may_crash_children: set[Library] = set()  # the next fork warns of it
_in_use: dict[Library, ModuleType] = {}
_loading = threading.Lock()
_withheld: weakref.WeakSet[socket.socket] = weakref.WeakSet()
_handles: weakref.WeakSet[Handle] = weakref.WeakSet()
# The key is the object's id, because obstore's stores compare by value.
_kept: weakref.WeakValueDictionary[int, object] = weakref.WeakValueDictionary()


def refuse_after_fork(handle: Handle) -> None:
    """Have ``handle.on_fork()`` called in any child process forked from this one."""
    _handles.add(handle)


def withhold_from_children(sock: socket.socket) -> None:
    """Close a socket in any forked child, so that its peers notice when this process dies."""
    _withheld.add(sock)


def _close_withheld() -> None:
    """Put /dev/null in each socket's place, because its owners may still close the descriptor."""
    if descriptors := [fd for sock in _withheld if (fd := sock.fileno()) >= 0]:
        null = os.open(os.devnull, os.O_RDWR)
        for fd in descriptors:
            os.dup2(null, fd, inheritable=False)
        os.close(null)
    _withheld.clear()


def keep_after_fork[T](native: T) -> T:
    """Make sure that a forked child never frees this object of gRPC or obstore, and return it.

    Freeing it wakes the library's threads, which the child does not have. gRPC may then abort. The
    child may also wait forever for a lock that one of those threads held during the fork.
    """
    _kept[id(native)] = native
    return native


def use_threads_of(library: Library) -> None:
    """Prepare to use a library that runs its own threads.

    Raises: InvalidRequest: the parent process has used it, and a new copy cannot be loaded; or
        it cannot run under gevent.
    """
    if library == "grpc":
        check_grpc_can_run()
    with _loading:
        if library in _used and library not in _inherited:
            return
        _used.add(library)
        is_ours = library in _own and FORK_SUPPORT not in os.environ
        if library in _inherited:
            with _without_fork_support() if library == "grpc" else nullcontext():
                _begin_to_use(library, _load_again(library))
            _inherited.discard(library)
        elif library == "grpc" and _has_fork_support():
            _use_copy_of_grpc()
        else:
            with _without_fork_support() if is_ours else nullcontext():
                _begin_to_use(library, import_module(library))


def copy_in_use(library: Library) -> ModuleType:
    """Return the copy of a library that Woodpecker uses, which ``import`` may not find."""
    return _in_use.get(library) or import_module(library)


def _has_fork_support() -> bool:
    """Return whether the gRPC that ``import`` finds may have to support the program's forks."""
    if FORK_SUPPORT in os.environ:
        return os.environ[FORK_SUPPORT].lower() not in _OFF
    return "grpc" in _found and "grpc" not in _own and not _has_shared_libgrpc()


def _has_shared_libgrpc() -> bool:
    extension = import_module("grpc._cython.cygrpc").__file__
    return sys.platform == "linux" and hasattr(ctypes.CDLL(extension), _GRPC_START)


def _copy_of(library: Library) -> ModuleType:
    """Load a new copy. Raises: OSError, ImportError, AttributeError."""
    if library == "grpc" and _has_shared_libgrpc():
        raise OSError("this grpcio links to a shared libgrpc, unlike the one on PyPI")
    return reload_library(library, _USERS[library])


def _use_copy_of_grpc() -> None:
    """Use a copy without support of forks or, where none can be loaded, the program's gRPC."""
    shared = import_module("grpc")
    if sys.platform == "linux":
        with suppress(OSError, ImportError, AttributeError), _without_fork_support():
            _begin_to_use("grpc", _copy_of("grpc"))
            # Python would free the copy's channels too late in its shutdown, and print an error.
            atexit.register(_never_free_kept)
    if "grpc" not in _in_use:
        _may_crash_children.add("grpc")
        _begin_to_use("grpc", shared)


def _load_again(library: Library) -> ModuleType:
    try:
        return _copy_of(library)
    except (OSError, ImportError, AttributeError) as error:
        raise InvalidRequest(
            f"this process was forked from one that had used {library}, whose threads do not survive a fork, and a "
            f"second copy cannot be loaded ({error}): start workers by 'spawn' or 'forkserver', or connect in the "
            "workers only and not before the fork"
        ) from error


def _begin_to_use(library: Library, module: ModuleType) -> None:
    """Note the copy, and keep gRPC initialized for the life of the process.

    When its last user releases it, gRPC waits for its thread. In a forked child, a garbage
    collection that triggers this would hang forever.
    """
    _in_use[library] = module
    if library == "grpc":
        module.aio.init_grpc_aio()


def import_grpc() -> None:
    """Import gRPC without its own support of forks, unless that is wanted. Raises: ImportError."""
    # While another thread is reloading it, it is missing from sys.modules.
    if "grpc" in _used:
        return
    if "grpc" in sys.modules:
        _found.add("grpc")
        return
    with _loading, nullcontext() if FORK_SUPPORT in os.environ else _without_fork_support():
        import_module("grpc")
        _own.add("grpc")


@contextmanager
def _without_fork_support() -> Iterator[None]:
    """Turn off gRPC's own support of forks.

    Each copy of gRPC asks the environment once: when it is loaded or, from 1.86 on, when it starts.
    """
    before = os.environ.get(FORK_SUPPORT)
    os.environ[FORK_SUPPORT] = "0"
    try:
        yield
    finally:
        # The program's gRPC, and programs that this one starts, decide for themselves.
        if before is None:
            os.environ.pop(FORK_SUPPORT, None)
        else:
            os.environ[FORK_SUPPORT] = before


def _in_parent() -> None:
    if _may_crash_children:
        _may_crash_children.clear()
        logging.getLogger("woodpecker").warning(
            "this process has forked after Woodpecker used the program's gRPC, whose support of "
            "forks can crash the child: set %s=0, or start workers by 'spawn'",
            FORK_SUPPORT,
        )


def _never_free_kept() -> None:
    if _kept:
        # Leak a reference, because at exit Python frees whatever a variable holds. gc.freeze()
        # would also keep the program's own files open.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(tuple(_kept.values())))
        _kept.clear()


def _in_child() -> None:
    global _loading  # noqa: PLW0603  another thread of the parent may have held it
    _loading = threading.Lock()
    _inherited.update(_used)
    _never_free_kept()
    _close_withheld()
    for handle in list(_handles):
        handle.on_fork()
    _handles.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_parent=_in_parent, after_in_child=_in_child)
