"""Every task belongs to a ``Scope``, which reports its errors and ends it."""

import ast

import pytest
from tests.architecture.source import modules

# The runtime itself, and a helper whose ``spawn`` starts a process.
EXEMPT = ("woodpecker.base.runtime.", "woodpecker.testing.servers.process")


def spawns(tree: ast.AST) -> bool:
    return any(isinstance(node, ast.Attribute) and node.attr == "spawn" for node in ast.walk(tree))


@pytest.mark.parametrize("code", ["self._runtime.spawn(work, name)", "start = runtime.spawn"])
def test_a_spawn_is_found_however_it_is_written(code):
    assert spawns(ast.parse(code))


def test_only_a_scope_spawns_tasks():
    suspects = (module for module in modules() if ".spawn" in module.text)
    found = [one.shown for one in suspects if not one.name.startswith(EXEMPT) and spawns(one.tree)]
    assert not found, "start the task through a Scope of base/runtime/scope.py"
