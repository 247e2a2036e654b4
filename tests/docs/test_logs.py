"""The guide to logs runs as printed, and the example of a test fails as its page says."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from tests.docs import pages

pytestmark = pytest.mark.integration

PAGE = "docs/guides/logs.md"
DETAILS = "docs/reference/log-details.md"


def test_the_blocks_in_their_order(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    *snippets, in_threads = pages.blocks(PAGE, "python")
    names: dict[str, Any] = {}

    async def run_all() -> None:
        await pages.run(snippets, names, tmp_path)
        await names["client"].close()

    asyncio.run(run_all())
    printed = capsys.readouterr().out.splitlines()
    assert printed[:3] == ["True", "True", "0 b'paid' ((b'shop', b'12'),)"]
    assert printed[-1] == "2"
    exec(pages.parse(in_threads.replace("/tmp/woodpecker-", f"{tmp_path}/"), PAGE), names)
    assert capsys.readouterr().out == "1006\n"


def test_the_example_of_a_test_finds_the_bug(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(
        'pytest_plugins = ["woodpecker.testing.pytest_plugin"]\n', encoding="utf-8"
    )
    (tmp_path / "test_orders.py").write_text(pages.blocks(DETAILS, "python")[-1], encoding="utf-8")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", tmp_path],
        cwd=tmp_path, capture_output=True, text=True, check=False, timeout=100,
    )  # fmt: skip
    assert done.returncode == 1, done.stdout
    assert "--woodpecker-seed" in done.stdout
    assert "AssertionError" in done.stdout
