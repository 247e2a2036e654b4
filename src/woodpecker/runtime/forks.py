"""Handles do not survive ``fork``: sockets, locks and tokens would be used twice.

A handle that registers here is told so once in a forked child.
This costs nothing per call, unlike asking for the pid each time.

Some libraries keep threads for the whole process, which do not come along. In a child of a process that has used
one, every call of it would wait for ever, also in a client of the child's own: there it is loaded anew.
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
from woodpecker.runtime.anew import load_anew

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
_left_behind: set[Library] = set()  # their threads are in the process that forked this one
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
    """This process is about to use a library with threads of its own.

    Raises: InvalidRequest: the process that forked this one has used it, and it cannot be loaded anew.
    """
    with _loading:
        if library in _used and library not in _left_behind:
            return
        is_own = library in _own or library in _left_behind
        with _without_fork_support() if library == "grpc" and is_own else nullcontext():
            _used.add(library)
            _hold(_load_again(library) if library in _left_behind else import_module(library))
        _left_behind.discard(library)


def _load_again(library: Library) -> ModuleType:
    try:
        return load_anew(library, _USERS[library])
    except (OSError, ImportError, AttributeError) as error:
        raise InvalidRequest(
            f"this process was forked from one that had used {library}, whose threads do not survive a fork, and a "
            f"second copy cannot be loaded ({error}): start workers by 'spawn' or 'forkserver', or connect in the "
            "workers only and not before the fork"
        ) from error


def _hold(library: ModuleType) -> None:
    """Where the last user of gRPC lets go, it waits for its thread: in a child that collects garbage for ever."""
    if library.__name__ == "grpc":
        library.aio.init_grpc_aio()


def import_grpc() -> None:
    """Import gRPC without its own support of forks. Raises: ImportError."""
    # While another thread loads it anew, it is missing from sys.modules.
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
    _left_behind.update(_used)
    if _kept:
        # Python frees at its end what a variable holds. gc.freeze() would keep the program's own files open too.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(tuple(_kept.values())))
        _kept.clear()
    for handle in list(_handles):
        handle.on_fork()
    _handles.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
