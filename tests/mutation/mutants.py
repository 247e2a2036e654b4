"""Lists the mutants of a file, and draws among them.

The operators come from cosmic-ray. Its runner is not used, because it edits the checkout and runs
every test for each mutant. It has no operator that drops a statement, so that one is here.
"""

import ast
import copy
import hashlib
import re
from collections import Counter
from typing import NamedTuple

# The other operators mostly cause a TypeError, which any test catches, and would inflate the share.
OPERATORS = re.compile(
    r"ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Lt_LtE|LtE_Lt|Gt_GtE|GtE_Gt|Is_IsNot|IsNot_Is)"
    r"|ReplaceBinaryOperator_(Add_Sub|Sub_Add|Mul_FloorDiv|FloorDiv_Mul|BitOr_BitAnd)"
    r"|ReplaceUnaryOperator_Delete_(Not|USub)|Replace(True|False|And|Or|Break|Continue)With\w+"
    r"|AddNot|NumberReplacer|ZeroIterationForLoop"
)


class Mutant(NamedTuple):
    """Replaces whole lines. The id does not depend on their number, so it outlasts other edits."""

    id: str
    area: str
    file: str
    function: str
    line: int
    before: str
    after: str

    def applied_to(self, source):
        lines = source.splitlines(keepends=True)
        head, rest = "".join(lines[: self.line - 1]), "".join(lines[self.line - 1 :])
        assert rest.startswith(self.before), f"{self.file} has changed"
        return head + self.after + rest.removeprefix(self.before)

    def diff(self):
        lines = [f"{self.file}:{self.line} in {self.function}"]
        lines += [f"-{line}" for line in self.before.splitlines()]
        lines += [f"+{line}" for line in self.after.splitlines()]
        return "\n".join(f"    {line}" for line in lines)


def functions_in(node, prefix=""):
    """Yields each function with its qualified name, outer ones first."""
    for child in ast.iter_child_nodes(node):
        is_function = isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef)
        if is_function:
            yield prefix + child.name, child
        is_named = is_function or isinstance(child, ast.ClassDef)
        yield from functions_in(child, f"{prefix}{child.name}." if is_named else prefix)


def dropped_statements(source):
    """Yields edits that drop a call, an await, a raise or a change of state.

    An edit has a start and an end, each as line and column, and the text that goes between them.
    """
    lines = source.splitlines()
    for node in ast.walk(ast.parse(source)):
        is_call = isinstance(node, ast.Expr) and isinstance(node.value, ast.Call | ast.Await)
        stores = isinstance(node, ast.Assign) and isinstance(
            node.targets[0], ast.Attribute | ast.Subscript
        )
        if is_call or stores or isinstance(node, ast.AugAssign | ast.Delete | ast.Raise):
            end = len(lines[node.end_lineno - 1].encode()[: node.end_col_offset].decode())
            yield (node.lineno, node.col_offset), (node.end_lineno, end), "pass"


def cosmic_ray_edits(source):
    # Only `make mutants` installs these.
    import parso
    from cosmic_ray.operators.provider import OperatorProvider

    provider = OperatorProvider()
    operators = [provider[name]() for name in provider if OPERATORS.fullmatch(name)]
    nodes = [parso.parse(source)]
    while nodes:
        node = nodes.pop()
        nodes += reversed(getattr(node, "children", []))
        for operator in operators:
            for index, _ in enumerate(operator.mutation_positions(node)):
                # An operator changes the node or one of its children in place.
                spare = copy.copy(node)
                if hasattr(node, "children"):
                    spare.children = [copy.copy(child) for child in node.children]
                code = operator.mutate(spare, index).get_code()
                code = code.removeprefix(node.get_first_leaf().prefix).lstrip(" ")
                yield node.start_pos, node.end_pos, code


EDITORS = (cosmic_ray_edits, dropped_statements)


def _inert_spans(tree):
    """Annotations have no effect, and assertions only check the code around them."""
    for node in ast.walk(tree):
        parts = [getattr(node, "annotation", None), getattr(node, "returns", None)]
        for part in filter(None, [node] if isinstance(node, ast.Assert) else parts):
            yield (part.lineno, part.col_offset), (part.end_lineno, part.end_col_offset)


def _changed_lines(lines, start, end, text):
    """Returns the number of the first line that an edit changes, and the old and new lines."""
    first, before = start[0], lines[start[0] - 1 : end[0]]
    after = (before[0][: start[1]] + text + before[-1][end[1] :]).splitlines(keepends=True)
    while before and after and before[-1] == after[-1]:
        before, after = before[:-1], after[:-1]
    while before and after and before[0] == after[0]:
        first, before, after = first + 1, before[1:], after[1:]
    return first, "".join(before), "".join(after)


def _digest(*parts):
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def mutants_of(area, file, source, editors=EDITORS):
    """Yields the mutants inside the bodies of functions."""
    tree, lines = ast.parse(source), [*source.splitlines(keepends=True), ""]
    inert, seen = list(_inert_spans(tree)), Counter()
    owners = {
        line: name
        for name, node in functions_in(tree)
        for line in range(node.body[0].lineno, node.end_lineno + 1)
    }
    changes = {
        _changed_lines(lines, start, end, text)
        for editor in editors
        for start, end, text in editor(source)
        if start[0] in owners and not any(low <= start < high for low, high in inert)
    }
    for line, before, after in sorted(changes):
        if before != after:
            key = (file, owners[line], before, after)
            seen[key] += 1
            yield Mutant(
                _digest(key, seen[key])[:10], area, file, owners[line], line, before, after
            )


def draw(root, mutants, count, seed, earlier):
    """Gives every mutant the same chance, unless it is among the earlier ids or does not compile."""
    drawn = []
    for mutant in sorted(mutants, key=lambda one: _digest(seed, one.id)):
        if mutant.id in earlier:
            continue
        try:
            compile(mutant.applied_to((root / mutant.file).read_text()), mutant.file, "exec")
        except SyntaxError:
            continue
        drawn.append(mutant)
        if len(drawn) == count:
            return drawn
    raise SystemExit(f"Only {len(drawn)} mutants are left to draw. Ask for fewer.")
