"""Type checkers accept the Python of the manual, the examples and the demo, as a user's editor would."""

import inspect
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from tests.docs import pages

pytestmark = pytest.mark.integration

ROOT = pages.ROOT
PROGRAMS = sorted([*(ROOT / "examples").glob("*.py"), *(ROOT / "demo").glob("*.py")])
# A scratch path alone, as in the examples for Spark, is no use of the package.
USES_WOODPECKER = re.compile(r"wp\.|(?<!/tmp/)woodpecker")
# What a page says that its blocks have, but for what earlier blocks made.
GIVEN = {
    "docs/reference/channels.md": "client: wp.streaming.StreamingClient, channel: wp.streaming.Channel",
    "docs/reference/queues.md": "client: wp.streaming.StreamingClient, channel: wp.streaming.Channel",
}


def _modules(page: str) -> list[str]:
    """Blocks that wait, and tests of what those define, are one coroutine. Others are programs."""
    together, alone = [], []
    for block in filter(USES_WOODPECKER.search, pages.blocks(page, "python")):
        waits = pages.parse(block, page).co_flags & inspect.CO_COROUTINE
        (together if waits or (together and block.startswith("def test_")) else alone).append(block)
    modules = [f"import woodpecker as wp\n\n{block}" for block in alone]
    if together:
        body = textwrap.indent("\n".join(together), "    ")
        head = f"import woodpecker as wp\n\nasync def page({GIVEN.get(page, '')}) -> None:\n"
        modules.append(head + body)
    return modules


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """All of it, one file for each module."""
    directory = tmp_path_factory.mktemp("typed")
    for page in pages.PAGES:
        for number, module in enumerate(_modules(str(page.relative_to(ROOT)))):
            name = f"{page.stem.lower().replace('-', '_')}_{number}.py"
            (directory / name).write_text(module, encoding="utf-8")
    for program in PROGRAMS:
        (directory / program.name).write_text(program.read_text(encoding="utf-8"), encoding="utf-8")
    return directory


def _check(*argv: str | Path) -> None:
    done = subprocess.run(
        (sys.executable, "-m", *argv),
        cwd=ROOT, capture_output=True, text=True, check=False, timeout=200,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_mypy(sources: Path) -> None:
    # With these options, mypy would invalidate the cache of `make lint`.
    cache = "--cache-dir=.cache/mypy-manual"
    options = ("--allow-redefinition-new", "--local-partial-types", cache)
    _check("mypy", "--config-file=", "--follow-imports=silent", "--ignore-missing-imports",
           *options, *sorted(sources.glob("*.py")))  # fmt: skip


@pytest.mark.slow
def test_pyright(sources: Path) -> None:
    (sources / "pyrightconfig.json").write_text('{"typeCheckingMode": "standard"}', "utf-8")
    _check("basedpyright", "--pythonpath", sys.executable, "--project", sources)
