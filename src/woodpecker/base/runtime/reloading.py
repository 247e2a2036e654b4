"""Loads a second copy of a native library that runs threads, for the reasons in ``forks.py``.

The system's loader keeps one set of variables per file, so this loads a copy of the file. The
modules that use the library are reloaded in place. Other code may still hold their old classes.
That works because a function looks up its globals when it runs, and so finds the new library.
"""

import builtins
import os
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module, reload
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path
from pkgutil import iter_modules
from types import ModuleType
from typing import Any

_MFD_CLOEXEC = 1
# A thread that is held back may hold the lock of a module that the copy needs.
_HOLD_S = 10.0


def reload_library(package: str, users: tuple[str, ...]) -> ModuleType:
    """Load a new copy of ``package`` and return it.

    It is for the modules whose names start with one of ``users``.

    Everything else in this process keeps the old one. Needs Linux. Raises: OSError, ImportError.
    """
    for start in users:
        _import_all(start)
    with _others_held_back(package):
        return _load_copy(package, users)


@contextmanager
def _others_held_back(package: str) -> Iterator[None]:
    """Make other threads wait with their imports of ``package``, which would find the copy.

    gRPC imports its own parts in its functions, for example each time that it opens a channel.
    """
    usual, loader, is_over = builtins.__import__, threading.get_ident(), threading.Event()

    def wait_and_import(name: str, *args: Any, **kwargs: Any) -> ModuleType:  # noqa: ANN401  passed on
        if name.partition(".")[0] == package and threading.get_ident() != loader:
            is_over.wait(_HOLD_S)
        return usual(name, *args, **kwargs)

    builtins.__import__ = wait_and_import
    try:
        yield
    finally:
        is_over.set()
        if builtins.__import__ is wait_and_import:
            builtins.__import__ = usual


def _load_copy(package: str, users: tuple[str, ...]) -> ModuleType:
    # In the order in which their imports ended, so each module comes after those that it needs.
    loaded = sys.modules.copy()
    old = {name: loaded[name] for name in loaded if name.partition(".")[0] == package}
    for name in old:
        del sys.modules[name]
    try:
        with _copied(old):
            again = import_module(package)
            for name, module in loaded.items():
                if name.startswith(users) and not name.endswith("_pb2"):
                    reload(module)
    finally:
        for name in sys.modules.copy():
            if name.startswith(f"{package}."):
                del sys.modules[name]
        sys.modules.update(old)
    return again


def _import_all(start: str) -> None:
    """Import all modules with this prefix now, because later they would get the old library."""
    parent = start.rpartition(".")[0]
    for module in iter_modules(import_module(parent).__path__, f"{parent}."):
        if module.name.startswith(start):
            with suppress(ImportError):  # it needs an extra that is not installed
                import_module(module.name)


class _Copies:
    """An import finder that loads extension modules from copies of their files."""

    def __init__(self, files: dict[str, str]) -> None:
        self._files = files

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        copy = self._files.get(name)
        if copy is None:
            return None
        return spec_from_file_location(name, copy, loader=ExtensionFileLoader(name, copy))


@contextmanager
def _copied(modules: dict[str, ModuleType]) -> Iterator[None]:
    finder = _Copies(
        {
            name: _copy(file)
            for name, module in modules.items()
            if (file := getattr(module, "__file__", None) or "").endswith(tuple(EXTENSION_SUFFIXES))
        }
    )
    # Replace the list instead of changing it, because another thread may be iterating over it.
    sys.meta_path = [finder, *sys.meta_path]
    try:
        yield
    finally:
        sys.meta_path = [other for other in sys.meta_path if other is not finder]


def _copy(file: str) -> str:
    """Copy a file into memory, so that no directory must allow execution, and return its path.

    The descriptor stays open, because the loader would mistake a later file with the same path for
    this one.
    """
    copy = memory_file()
    with Path(file).open("rb") as source:
        size, at = os.fstat(source.fileno()).st_size, 0
        while at < size:
            at += os.sendfile(copy, source.fileno(), at, size - at)
    return f"/proc/self/fd/{copy}"


def memory_file() -> int:
    """Create a file in memory and return its descriptor. Raises: OSError, unless this is Linux.

    This asks the C library, because the Pythons of conda-forge have no ``os.memfd_create``.
    """
    import ctypes  # noqa: PLC0415  few processes need it

    is_linux = sys.platform == "linux"
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None) if is_linux else None
    if create is None:
        raise OSError("the C library of this system has no memfd_create")
    descriptor: int = create(b"woodpecker", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
