"""The guide to logs runs as printed, and the example of a test fails as its page says."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.docs import pages
from tests.docs.repl import paste

pytestmark = pytest.mark.integration

PAGE = "docs/guides/logs.md"
DETAILS = "docs/reference/log-details.md"


def test_the_blocks_run_in_the_interpreter_that_the_guide_names(tmp_path: Path) -> None:
    assert "`python -m asyncio`" in (pages.ROOT / PAGE).read_text(encoding="utf-8")
    blocks = [*pages.blocks(PAGE, "python"), "await client.close()"]
    printed = paste([one.replace("/tmp/woodpecker-", f"{tmp_path}/") for one in blocks], os.environ)
    assert len(printed) < 100
    first = printed.index("True")
    assert printed[first : first + 3] == ["True", "True", "0 b'paid' ((b'shop', b'12'),)"]
    assert "paid: 2" in printed
    assert printed[-1] == "1006"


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
