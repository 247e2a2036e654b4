"""The manual's pages and their blocks of code, for the tests that run them."""

import ast
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def blocks(page: str, language: str, *, section: str = "") -> list[str]:
    """The blocks of one language of a page, or of one of its sections ("## title")."""
    text = (ROOT / page).read_text(encoding="utf-8")
    if section:
        assert f"\n## {section}\n" in text, f"{page} has no section {section!r}"
        text = text.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    return [block for found, block in FENCE.findall(text) if found == language]


def parse(source: str, name: str) -> Any:
    """Python as it may stand in a page: ``await`` needs no function around it, as in ``python -m asyncio``."""
    flag = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
    return compile(source, name, "exec", flags=flag, dont_inherit=True)


async def run(sources: Iterator[str] | list[str], names: dict[str, Any], store: Path) -> None:
    """Run blocks one after another with common names; the stores of the page lie below ``store``."""
    for number, source in enumerate(sources):
        code = parse(source.replace("/tmp/woodpecker-", f"{store}/"), f"block {number}")
        done = eval(code, names)
        if inspect.iscoroutine(done):
            await done


def tours() -> dict[Path, str]:
    """Returns the docstring of each package, by its folder."""
    return {
        file.parent: ast.get_docstring(ast.parse(file.read_text(encoding="utf-8"))) or ""
        for file in sorted(ROOT.glob("src/woodpecker/**/__init__.py"))
    }
