"""The Kafka server asks a leader named questions, and never reads its fold."""

import ast
import re

import pytest
from tests.architecture.source import modules

FOLD = re.compile(r"_?fold|Fold")


def mentions(tree: ast.AST) -> list[int]:
    """The lines that name a fold, as an attribute, a variable, an import or a path for ``getattr``."""
    found = []
    for node in ast.walk(tree):
        for field in ("attr", "id", "arg", "name", "module", "value"):
            text = getattr(node, field, None)
            if isinstance(text, str) and any(map(FOLD.fullmatch, text.split("."))):
                found.append(getattr(node, "lineno", 0))
    return found


def test_the_kafka_server_reads_no_fold() -> None:
    found = [
        f"{module.shown}:{line}"
        for module in modules()
        if module.name.startswith("woodpecker.kafka") and "fold" in module.text.lower()
        for line in mentions(module.tree)
    ]
    assert not found, "ask leader.durable or leader.sequenced (streaming/node/questions.py) instead"


@pytest.mark.parametrize(
    "source",
    [
        "leader.sequencer.fold.groups",
        "leader.starts._fold",
        "attrgetter('sequencer.fold')(leader)",
        "from woodpecker.streaming.core.fold import empty",
        "from woodpecker.streaming.node.leader import Fold",
    ],
)
def test_the_check_sees_each_way_to_a_fold(source: str) -> None:
    assert mentions(ast.parse(source))
