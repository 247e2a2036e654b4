"""The copy of a native library that a forked child loads."""

import os
import sys
import threading
from pathlib import Path

import xxhash._xxhash

from woodpecker.base.runtime import reloading


def test_a_library_is_copied_to_memory_on_a_python_without_memfd_create(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    library = Path(xxhash._xxhash.__file__)
    copy = Path(reloading._copy(str(library)))
    try:
        assert copy.read_bytes() == library.read_bytes()
        assert str(copy.readlink()).startswith("/memfd:")
        assert not os.get_inheritable(int(copy.name))
    finally:
        os.close(int(copy.name))


def test_another_thread_never_imports_the_copy(monkeypatch):
    usual, found = object(), []
    other = threading.Thread(target=lambda: found.append(__import__("a_library")))
    with reloading._others_held_back("a_library"):
        monkeypatch.setitem(sys.modules, "a_library", copy := object())
        other.start()
        assert __import__("a_library") is copy
        other.join(0.05)
        sys.modules["a_library"] = usual
    other.join()
    assert found == [usual]
