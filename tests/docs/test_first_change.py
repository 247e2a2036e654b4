"""The first change of CONTRIBUTING.md works as printed: its test fails, and then passes."""

import re
import sys
from types import ModuleType

import pytest
from tests.docs.pages import ROOT, blocks

TEST, RULE = "tests/unit/log/rules/test_rolling.py", "src/woodpecker/log/rules/rolling.py"
CASE = "test_made_ready_before_it_is_due_and_overgrown_long_after"


def read(path):
    return (ROOT / path).read_text(encoding="utf-8")


def edited(path):
    """Return a file's text after the diff that the page prints for it."""
    (diff,) = re.findall(rf"`{path}`:\n\n```diff\n(.*?)```", read("CONTRIBUTING.md"), re.DOTALL)
    lines = diff.splitlines(keepends=True)
    old, new = ("".join(line[1:] for line in lines if line[0] == sign) for sign in "-+")
    assert read(path).count(old) == 1, f"CONTRIBUTING.md quotes lines that {path} no longer has"
    return read(path).replace(old, new)


def run_case(monkeypatch, *, test, rule):
    module, names = ModuleType("woodpecker.log.rules.rolling"), {}
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(rule, vars(module))
    exec(test, names)
    names[CASE]()


def test_the_commands_run_the_changed_test():
    commands = blocks("CONTRIBUTING.md", "", section="A first change")
    assert commands == [f"make test ARGS={TEST}\n", f".venv/bin/pytest {TEST}\n"]


def test_the_changed_test_fails_until_the_rule_is_changed(monkeypatch):
    test = edited(TEST)
    with pytest.raises(AssertionError):
        run_case(monkeypatch, test=test, rule=read(RULE))
    run_case(monkeypatch, test=test, rule=edited(RULE))
