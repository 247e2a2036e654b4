"""Disables handles after ``fork``, because sockets, locks and tokens would be used twice.

A registered handle is notified once in a forked child. Unlike checking the pid, this costs nothing
per call.

Some libraries run process-wide threads, which a child does not inherit. If the parent has used such
a library, every call to it in the child would hang, even from the child's own client. So the child
loads a new copy of the library.
"""

from __future__ import annotations

import ctypes
import os
import sys
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from importlib import import_module
from types import ModuleType
from typing import Literal, Protocol, TypeVar

from woodpecker.errors import InvalidRequest
from woodpecker.runtime.greenlets import check_grpc_can_run
from woodpecker.runtime.reloading import reload_library

Library = Literal["obstore", "grpc"]
T = TypeVar("T")


class Handle(Protocol):
    """Something a child process must not use."""

    def on_fork(self) -> None:
        """Forget the parent's work. A handle that users hold refuses every later call with Closed."""


_USERS: dict[Library, tuple[str, ...]] = {
    "obstore": ("woodpecker.storage.cloud",),
    "grpc": ("woodpecker.metadata.etcd", "woodpecker.streaming.transport.grpc_"),
}
_used: set[Library] = set()
_inherited: set[Library] = set()  # their threads are in the process that forked this one
_own: set[Library] = set()  # loaded by Woodpecker; the program decides about one that it loaded
_loading = threading.Lock()
_handles: weakref.WeakSet[Handle] = weakref.WeakSet()
# The key is the object's id, because obstore's stores compare by value.
_kept: weakref.WeakValueDictionary[int, object] = weakref.WeakValueDictionary()


def refuse_after_fork(handle: Handle) -> None:
    """Have ``handle.on_fork()`` called in any child process forked from this one."""
    _handles.add(handle)


def keep_after_fork(native: T) -> T:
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
        is_own = library in _own or library in _inherited
        with _without_fork_support() if library == "grpc" and is_own else nullcontext():
            _used.add(library)
            _keep_initialized(
                _load_again(library) if library in _inherited else import_module(library)
            )
        _inherited.discard(library)


def _load_again(library: Library) -> ModuleType:
    try:
        return reload_library(library, _USERS[library])
    except (OSError, ImportError, AttributeError) as error:
        raise InvalidRequest(
            f"this process was forked from one that had used {library}, whose threads do not survive a fork, and a "
            f"second copy cannot be loaded ({error}): start workers by 'spawn' or 'forkserver', or connect in the "
            "workers only and not before the fork"
        ) from error


def _keep_initialized(library: ModuleType) -> None:
    """Keep gRPC initialized for the life of the process.

    When its last user releases it, gRPC waits for its thread. In a forked child, a garbage
    collection that triggers this would hang forever.
    """
    if library.__name__ == "grpc":
        library.aio.init_grpc_aio()


def import_grpc() -> None:
    """Import gRPC without its own support of forks. Raises: ImportError."""
    # While another thread is reloading it, it is missing from sys.modules.
    if "grpc" not in _used and "grpc" not in sys.modules:
        with _loading, _without_fork_support():
            import_module("grpc")
            _own.add("grpc")


@contextmanager
def _without_fork_support() -> Iterator[None]:
    """Turn off gRPC's own support of forks, which crashes the child if a thread of the parent uses gRPC.

    Each copy of gRPC asks the environment once: when it is loaded or, from 1.86 on, when it starts.
    What the environment says already is left alone.
    """
    name = "GRPC_ENABLE_FORK_SUPPORT"
    if name in os.environ:
        yield
        return
    os.environ[name] = "0"
    try:
        yield
    finally:
        os.environ.pop(name, None)  # programs that this one starts decide for themselves


def _in_child() -> None:
    global _loading  # noqa: PLW0603  another thread of the parent may have held it
    _loading = threading.Lock()
    _inherited.update(_used)
    if _kept:
        # Leak a reference, because at exit Python frees whatever a variable holds. gc.freeze()
        # would also keep the program's own files open.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(tuple(_kept.values())))
        _kept.clear()
    for handle in list(_handles):
        handle.on_fork()
    _handles.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
