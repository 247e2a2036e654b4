"""The copy of a native library that a forked child loads."""

import os
from pathlib import Path

import xxhash._xxhash

from woodpecker.runtime import reloading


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
