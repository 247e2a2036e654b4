"""A search for a class with a common name finds one class (ARCHITECTURE.md, "Words")."""

import ast

import pytest
from tests.architecture.source import modules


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
