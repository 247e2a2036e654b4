"""Tests start processes through ``tests/processes.py``, so that a failure leaves none behind.

The kit's servers and workers are ended by the objects that start them.
"""

import ast
from pathlib import Path

TESTS = Path(__file__).parents[1]
STARTERS = ("Popen", "create_subprocess_exec", "create_subprocess_shell")


def starts_a_process(text):
    if not any(name in text for name in STARTERS):
        return False
    calls = (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call))
    return any(ast.unparse(call.func).endswith(STARTERS) for call in calls)


def test_only_one_module_starts_processes_that_run_beside_a_test():
    found = {
        path.relative_to(TESTS).as_posix()
        for path in TESTS.rglob("*.py")
        if not path.is_relative_to(TESTS / "kit")
        and starts_a_process(path.read_text(encoding="utf-8"))
    }
    # The second is a script that runs on its own, with the source of a release.
    assert found == {"processes.py", "compatibility/stores/write_store.py"}
