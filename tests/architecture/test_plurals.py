"""The command line and the console's findings never print "1 logs"."""

import ast
import re
from itertools import pairwise

import pytest
from tests.architecture.source import modules

from woodpecker.base.text import counted

NOUNS = re.compile(
    r" (batches|channels|consumers|entries|groups|journals|logs|members|messages|nodes|objects"
    r"|partitions|pchannels|segments|subscriptions|topics)\b"
)


def test_counts_before_nouns_go_through_counted():
    checked = [one for one in modules() if re.search(r"\b(cli|console)/", one.shown)]
    assert checked
    assert not [
        f"{module.shown}:{value.lineno}"
        for module in checked
        for node in ast.walk(ast.parse(module.text))
        if isinstance(node, ast.JoinedStr)
        for value, text in pairwise(node.values)
        if isinstance(value, ast.FormattedValue)
        and isinstance(text, ast.Constant)
        and NOUNS.match(text.value)
        # A constant's author can see whether it is 1.
        and not ast.unparse(value.value).isupper()
    ]


@pytest.mark.parametrize(
    ("one", "many"), [("log", "logs"), ("entry", "entries"), ("key", "keys"), ("batch", "batches")]
)
def test_counted(one, many):
    assert [counted(n, one) for n in (0, 1, 2)] == [f"0 {many}", f"1 {one}", f"2 {many}"]
