"""The product tests a feature's level only to read stored data, or for the step to the newest level."""

import ast
from collections import Counter

from tests.architecture.source import modules

from woodpecker.streaming.core import features

LEVELS = {name: value for name, value in vars(features).items() if name.isupper()}
RANGE = {"FIRST", "OLDEST_SERVED", "LEVEL"}
# These read or migrate stored data, in the way that its own level requires.
READERS = {
    "woodpecker.streaming.codec.checkpoint",
    "woodpecker.streaming.core.archive.rules",
    "woodpecker.streaming.core.archive.search",
    "woodpecker.streaming.core.backup.extracting",
    "woodpecker.streaming.core.fold",
    "woodpecker.streaming.core.tables.channels",
    "woodpecker.streaming.metadata.features",
    "woodpecker.tools.backup.cutting",
    "woodpecker.tools.repair.service",
}


def compares_with_a_number(node):
    sides = node.left, *node.comparators
    return any(isinstance(side, ast.Constant) for side in sides) and any(
        getattr(side, "attr", "") in {"features", "features_max"} for side in sides
    )


def gates():
    """Count the uses of a level by module and feature. A bare number counts as ``FIRST``."""
    found = Counter()
    for module in modules():
        if "features" not in module.text:
            continue
        has_names = features.__name__ in module.imports()
        messages = {
            id(argument)
            for node in ast.walk(module.tree)
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "needs_level"
            for argument in node.args
        }
        for node in ast.walk(module.tree):
            name = getattr(node, "id", getattr(node, "attr", ""))
            if has_names and name in LEVELS.keys() - RANGE and id(node) not in messages:
                found[module.name, name] += 1
            elif isinstance(node, ast.Compare) and compares_with_a_number(node):
                found[module.name, "FIRST"] += 1
    return found


def test_every_level_is_used():
    assert {name for _, name in gates()} >= LEVELS.keys() - RANGE


def test_only_readers_of_stored_data_test_an_old_level():
    assert {module for module, name in gates() if LEVELS[name] < features.LEVEL} == READERS
