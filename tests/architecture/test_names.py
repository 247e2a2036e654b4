"""Names keep the meanings that ARCHITECTURE.md gives them under "Words"."""

import ast
import re

import pytest
from tests.architecture.source import modules

BACKUP_MODULES = ("woodpecker.tools.backup", "woodpecker.cli.log.backup")
WORD = re.compile(r"(?<!re)place", re.IGNORECASE)  # other files need not be parsed
VERBS = {"place", "_place", "PLACE_AGAIN_MS"}  # "to place" has its usual meaning


@pytest.mark.parametrize("name", ["Progress", "Verdict", "Snapshot"])
def test_no_two_classes_share_a_vague_name(name):
    # The benchmarks are programs of their own, whose classes no other package imports.
    product = [module for module in modules() if not module.name.startswith("woodpecker.bench.")]
    assert product
    found = [
        f"{module.shown}:{node.lineno}"
        for module in product
        if f"class {name}" in module.text
        for node in ast.walk(module.tree)
        if isinstance(node, ast.ClassDef) and node.name == name
    ]
    assert len(found) <= 1, f"say in its name what each {name.lower()} is of"


def defined_names(tree):
    """Yield those of classes, functions, aliases and constants. Fields may be stored ones."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name
    for statement in tree.body:
        if isinstance(statement, ast.Assign | ast.AnnAssign | ast.TypeAlias):
            names = (node for node in ast.walk(statement) if isinstance(node, ast.Name))
            yield from (name.id for name in names if isinstance(name.ctx, ast.Store))


def has_noun_place(name):
    words = " ".join(re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)).lower()
    return name not in VERBS and re.search(r"(?<!\bin )\bplaces?\b", words) is not None


def test_a_place_is_only_what_holds_backups():
    others = [module for module in modules() if not module.name.startswith(BACKUP_MODULES)]
    assert others
    found = [
        f"{module.shown}: {name}"
        for module in others
        for name in (module.name, *(defined_names(module.tree) if WORD.search(module.text) else ()))
        if has_noun_place(name)
    ]
    assert not found, "call it a position, a boundary, a location, an address or a store"


def test_the_noun_is_found_in_every_kind_of_definition():
    source = """
Places = list[int]
type OldPlace = int
MOST_PLACES: int = 3
class LogPlace:
    def place_of(self): ...
    def place(self): ...
    def seal_in_place(self): ...
    def replace_placement(self): ...
"""
    found = set(filter(has_noun_place, defined_names(ast.parse(source))))
    assert found == {"Places", "OldPlace", "MOST_PLACES", "LogPlace", "place_of"}
