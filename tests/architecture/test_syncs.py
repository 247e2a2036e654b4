"""Every sync goes through ``base/host/syncs.py``, because the usual calls are too weak on macOS."""

import ast
import re

import pytest
from tests.architecture.source import modules

# Each way of syncing, with the only module that may use it.
OWNERS = {
    "fsync": "woodpecker.base.host.syncs",
    "fdatasync": "woodpecker.base.host.syncs",
    "F_FULLFSYNC": "woodpecker.base.host.syncs",
    # ``DataFile.sync`` relies on this flag only on Linux.
    "O_DSYNC": "woodpecker.log.disk.direct_file",
    **dict.fromkeys(["O_SYNC", "RWF_DSYNC", "RWF_SYNC", "F_BARRIERFSYNC", "msync", "syncfs"]),
}


def syncs_in(tree: ast.AST) -> set[str]:
    names = set()
    for node in ast.walk(tree):
        match node:
            case (
                ast.Attribute(attr=name)
                | ast.alias(name=name)
                | ast.Call(func=ast.Name(id="getattr"), args=[_, ast.Constant(value=name), *_])
            ):
                names.add(name)
    return names & OWNERS.keys()


@pytest.mark.parametrize(
    "code", ["os.fsync(fd)", "from os import fsync as flush", "getattr(os, 'fsync', None)"]
)
def test_a_sync_is_found_however_it_is_written(code):
    assert syncs_in(ast.parse(code)) == {"fsync"}


def test_no_sync_bypasses_the_one_function():
    suspects = (module for module in modules() if re.search("|".join(OWNERS), module.text))
    found = {(name, module.name) for module in suspects for name in syncs_in(module.tree)}
    assert found == {(name, owner) for name, owner in OWNERS.items() if owner}


def test_sqlite_is_told_to_sync_fully_wherever_it_syncs():
    syncing = [module for module in modules() if "PRAGMA synchronous" in module.text]
    assert syncing
    assert [module.name for module in syncing if "PRAGMA fullfsync = ON" not in module.text] == []
