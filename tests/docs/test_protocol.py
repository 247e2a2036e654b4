"""docs/reference/protocol.md and the code name the same rules: each has a docstring or comment where the page says."""

import re
from collections import Counter

from tests.docs.pages import ROOT

SOURCES = ROOT / "src" / "woodpecker"
ROW = re.compile(r"^\| ([LC]\d+) \| .+ \| (?:`([\w/]+\.py)`)? *\|$", re.MULTILINE)


def _rules() -> dict[str, str]:
    """Number of each rule and the file that states it; an empty cell repeats the one above."""
    rules, module = {}, ""
    for number, named in ROW.findall(
        (ROOT / "docs/reference/protocol.md").read_text(encoding="utf-8")
    ):
        module = named or module
        rules[number] = module
    return rules


def test_each_rule_stands_where_the_page_says() -> None:
    rules = _rules()
    assert len(rules) > 60
    missing = [
        f"{number}: {module}"
        for number, module in rules.items()
        if f"[{number}]" not in (SOURCES / module).read_text(encoding="utf-8")
    ]
    assert missing == []


def test_no_number_names_two_rules() -> None:
    page = (ROOT / "docs/reference/protocol.md").read_text(encoding="utf-8")
    counts = Counter(number for number, _ in ROW.findall(page))
    assert [number for number, count in counts.items() if count > 1] == []


def test_the_code_names_no_rule_that_is_not_on_the_page() -> None:
    named = {
        number
        for path in SOURCES.rglob("*.py")
        for number in re.findall(r"\[([LC]\d+)\]", path.read_text(encoding="utf-8"))
    }
    assert named <= set(_rules())
